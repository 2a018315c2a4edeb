package rpc

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// A network is encrypted by default if all servers have kernel WireGuard. Otherwise encryption can
// still be requested explicitly, provided that all servers support it.
func TestEncryptedNetworks(t *testing.T) {
	w := newFixture(t)
	encrypt := func(id string, e *argonv1.Encryption) {
		_, err := w.store.Servers.Update(t.Context(), id, func(s *argonv1.Server) error {
			s.Encryption = e
			return nil
		})
		w.must(err)
	}
	n := 0
	create := func(asked *bool) (bool, error) {
		n++
		spec := &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Encrypted: asked}}}
		res, err := createResource[*argonv1.Network](w, "n"+strings.Repeat("n", n), spec)
		encrypted := res.GetSpec().GetOverlay().GetEncrypted()
		if warnings := res.GetStatus().GetWarnings(); err == nil && encrypted != (len(warnings) == 0) {
			t.Errorf("encrypted=%v with warnings %q", encrypted, warnings)
		}
		return encrypted, err
	}
	for s := range w.view.State().Servers.Values() {
		encrypt(s.GetMeta().GetId(), &argonv1.Encryption{PublicKey: "k", InKernel: true})
	}
	yes, no := proto.Bool(true), proto.Bool(false)
	for _, tt := range []struct {
		b     *argonv1.Encryption
		asked *bool
		want  bool
	}{
		{&argonv1.Encryption{PublicKey: "k", InKernel: true}, nil, true},
		{&argonv1.Encryption{PublicKey: "k", InKernel: true}, no, false},
		{&argonv1.Encryption{PublicKey: "k"}, nil, false},
		{&argonv1.Encryption{PublicKey: "k"}, yes, true},
		{nil, nil, false},
	} {
		encrypt("B", tt.b)
		if got, err := create(tt.asked); err != nil || got != tt.want {
			t.Errorf("server encryption %v, requested %v: got %v, %v", tt.b, tt.asked, got, err)
		}
	}
	if _, err := create(yes); reasonOf(err) != resource.ReasonUnsuitable || !strings.Contains(err.Error(), "server b ") {
		t.Errorf("with a server that cannot encrypt: %v", err)
	}
}
