package rpc

import (
	"encoding/pem"
	"net/http/httptest"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestStoredRegistryPasswordKeepsItsTLSSettings(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	w.must(second(createResource[*argonv1.Registry](w, "example.com", &argonv1.RegistrySpec{Username: "a", Password: "b", SkipCheck: true})))
	for _, spec := range []*argonv1.RegistrySpec{{PlainHttp: true}, {CaPem: ca}} {
		wantError(t, second(updateSpec[*argonv1.Registry](w, "example.com", 0, spec)), connect.CodeInvalidArgument, "requires the password")
	}
	for _, spec := range []*argonv1.RegistrySpec{{PlainHttp: true, Password: "b"}, {Username: "c"}} {
		w.must(second(updateSpec[*argonv1.Registry](w, "example.com", 0, spec)))
	}
}
