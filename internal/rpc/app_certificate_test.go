package rpc

import (
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/credential"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

func TestConfinedServerActsOnlyForItsInstances(t *testing.T) {
	w := confinedFixture(t)
	for id, server := range map[string]string{"own": "B", "foreign": "A"} {
		w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: id, Name: id}, Kind: record.KindContainer, Assignment: &catalogv1.Assignment{ServerId: server}, InstanceOf: &argonv1.InstanceOf{AppId: id, App: id},
		}))
	}
	w.must(w.view.Sync(t.Context()))
	w.env.SignCertificate = func(copyID string, _ []byte) (credential.Signed, error) {
		return credential.Signed{Certificate: []byte(copyID)}, nil
	}
	b := w.as(serverB)
	for id, want := range map[string]connect.Code{"own": 0, "foreign": connect.CodePermissionDenied, "missing": connect.CodePermissionDenied, "MB": connect.CodeNotFound} {
		_, err := call(t, b.peer.SignAppCertificate, &peerv1.SignAppCertificateRequest{MachineId: id})
		wantError(t, err, want, "")
		if account := appplan.AccountOn(w.view.State(), id, "B"); (account != "") != (want == 0) {
			t.Errorf("instance %s: a tunnel from server B gets NATS account %q", id, account)
		}
	}
}
