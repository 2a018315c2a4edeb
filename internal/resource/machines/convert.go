package machines

import (
	"context"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/vmimport"
	"github.com/argon-cluster/argon/internal/resource"
)

// ConvertMachineDefinition converts another product's machine definition to a spec.
func (s Service) ConvertMachineDefinition(
	ctx context.Context, req *argonv1.ConvertMachineDefinitionRequest,
) (*argonv1.ConvertMachineDefinitionResponse, error) {
	if err := s.Converting.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer s.Converting.Release(1)
	res, err := vmimport.Convert(req)
	if err != nil {
		// truncate and sanitize the error, because parsers quote their input
		return nil, resource.Invalidf("%.500s", strings.ToValidUTF8(err.Error(), "?"))
	}
	return res, nil
}
