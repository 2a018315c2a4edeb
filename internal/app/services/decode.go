package services

import (
	"encoding/json"
	"io"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"

	"github.com/argon-cluster/argon/internal/cluster/protolimit"
)

// maxElements limits the number of nested messages and list elements in a request, because
// MaxInputBytes alone does not bound the request's decoded size. The limit is high enough for the
// largest transaction that the apps' etcd accepts.
const maxElements protolimit.Elements = 1536

// boundedJSON applies maxElements to requests to the JSON gateway. Keys and values are in base64,
// so they contain no braces or commas that would be counted as elements.
type boundedJSON struct{ runtime.Marshaler }

func (m boundedJSON) NewDecoder(r io.Reader) runtime.Decoder {
	documents := json.NewDecoder(r)
	return runtime.DecoderFunc(func(v any) error {
		var text json.RawMessage
		if err := documents.Decode(&text); err != nil {
			return err
		}
		if err := maxElements.CheckJSON(text); err != nil {
			return err
		}
		return m.Unmarshal(text, v)
	})
}
