package rpc

import (
	"context"
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

type panickingMembers struct{ resource.Members }

func (panickingMembers) LeaderID(context.Context) string { panic("injected") }

func (panickingMembers) Backup(context.Context, bool, func([]byte) error) error { panic("injected") }

func TestPanicFailsOnlyItsCall(t *testing.T) {
	w := newFixture(t)
	w.env.Members = panickingMembers{w.env.Members}
	_, unary := w.cluster.Status(t.Context(), &argonv1.StatusRequest{})
	stream, err := w.cluster.BackupCluster(t.Context(), &argonv1.BackupClusterRequest{})
	w.must(err)
	defer stream.Close()
	stream.Receive()
	for _, err := range []error{unary, stream.Err()} {
		if connect.CodeOf(err) != connect.CodeInternal || !strings.Contains(err.Error(), "injected") {
			t.Errorf("got %v, want an internal error that describes the panic", err)
		}
	}
	_, err = client.List[*argonv1.Volume](t.Context(), w.client, "", nil)
	w.must(err)
}
