package cluster

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// silentVoter accepts Raft streams and never sends on them. It simulates a peer whose TCP
// connections are still stalled after a network outage.
type silentVoter struct{ opened, ended chan struct{} }

// ServeHTTP implements http.Handler.
func (v silentVoter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !strings.HasPrefix(r.URL.Path, "/raft/stream/") {
		return
	}
	w.Header().Set("X-Server-Version", version.Version)
	_ = http.NewResponseController(w).Flush()
	v.opened <- struct{}{}
	<-r.Context().Done()
	v.ended <- struct{}{}
}

// TestSilentStreamEndsBeforeALease checks that a voter reconnects to the etcd leader within one
// lease period after a network outage. While the voter is disconnected, the failure of another
// server would cause a loss of quorum. The next etcd leader would then reset the failed server's
// lease to its full TTL.
func TestSilentStreamEndsBeforeALease(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	s, other := w.server(), w.prefix+"200"
	if _, err := s.member.Init(t.Context(), &argonv1.InitRequest{ServerName: "s1", ClusterName: "test"}); err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(other, "7442"))
	if err != nil {
		t.Fatal(err)
	}
	voter := silentVoter{opened: make(chan struct{}, 100), ended: make(chan struct{}, 100)}
	server := &http.Server{Handler: voter}
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = server.Serve(tls.NewListener(listener, s.member.ServerTLS(tls.RequireAndVerifyClientCert)))
	}()
	t.Cleanup(func() { _ = server.Close(); <-served })

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	cli := s.member.Client()
	if _, err := cli.MemberAddAsLearner(ctx, []string{identity.URL(other, 7442)}); err != nil {
		t.Fatal(err)
	}
	<-voter.opened
	lease, err := cli.Grant(ctx, int64(record.Lease(nil)/time.Second))
	if err != nil {
		t.Fatal(err)
	}
	put, err := cli.Put(ctx, "/lost", "", clientv3.WithLease(lease.ID))
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-voter.ended:
	case <-cli.Watch(ctx, "/lost", clientv3.WithRev(put.Header.Revision+1)):
		t.Error("the lease expired before the silent stream was closed")
	}
}
