package discovery

import (
	"context"
	"crypto/tls"
	"net/http/httptest"
	"testing"
	"time"

	"connectrpc.com/connect"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

func TestOnlyServersWithTheVoteRoleCanNameOthers(t *testing.T) {
	ca, err := pki.NewCA("test", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	certify := func(id string, vote bool) *pki.Credentials {
		s := &argonv1.Server{Meta: &argonv1.Meta{Id: id}, Roles: record.AllRoles()}
		record.SetRole(s, record.RoleVote, vote)
		c, err := identity.Certify(identity.Dir(t.TempDir()), ca, s, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	own := certify("self", true)
	i := &Introducer{
		Identity:           func() identity.Server { return identity.Server{ServerID: "self", Address: "127.0.0.1"} },
		ClientTLS:          func(id string, protocols ...string) *tls.Config { return own.ClientTLS(id, protocols) },
		RecordedAsConfined: func(id string) bool { return id == "demoted" },
		Learn:              func(identity.Endpoint, bool) error { return nil },
	}
	for id, trusted := range map[string]bool{"voter": true, "confined": false, "demoted": false} {
		answer := func(context.Context, *peerv1.IntroduceRequest) (*peerv1.IntroduceResponse, error) {
			others := []*argonv1.ServerEndpoint{{ServerId: "other", Address: "127.0.0.66"}}
			return &peerv1.IntroduceResponse{Self: &argonv1.ServerEndpoint{ServerId: id}, Others: others}, nil
		}
		api := httptest.NewUnstartedServer(connect.NewUnaryHandlerSimple(peerv1connect.PeerServiceIntroduceProcedure, answer))
		api.TLS = certify(id, id != "confined").ServerTLS(tls.NoClientCert, []string{"http/1.1"})
		api.StartTLS()
		res, err := i.introduce(t.Context(), api.Listener.Addr().String(), id)
		api.Close()
		if err != nil || (len(res.GetOthers()) > 0) != trusted {
			t.Errorf("%s: got %v, %v", id, res.GetOthers(), err)
		}
	}
}
