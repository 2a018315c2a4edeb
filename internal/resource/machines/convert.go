package machines

import (
	"context"
	"io"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/vmimport"
	"github.com/argon-cluster/argon/internal/resource/conversion"
)

// HelperCommand is the argument with which this executable must call [RunHelper].
const HelperCommand = "definition-helper"

// ConvertMachineDefinition converts another product's machine definition to a spec.
func (s Service) ConvertMachineDefinition(
	ctx context.Context, req *argonv1.ConvertMachineDefinitionRequest,
) (*argonv1.ConvertMachineDefinitionResponse, error) {
	res := &argonv1.ConvertMachineDefinitionResponse{}
	return res, s.Converter.Run(ctx, HelperCommand, "machine definition", req, res)
}

// RunHelper converts one machine definition with [conversion.Serve], and returns the exit status.
func RunHelper(_ context.Context, in io.Reader, out io.Writer) int {
	req := &argonv1.ConvertMachineDefinitionRequest{}
	return conversion.Serve(in, out, req, func() (proto.Message, error) { return vmimport.Convert(req) })
}
