package etcd

import (
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

func TestRequestsGoToTheVoterHeardLast(t *testing.T) {
	var state resolver.State
	for range 3 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		grpc_health_v1.RegisterHealthServer(server, health.NewServer())
		go func() { _ = server.Serve(l) }()
		defer server.Stop()
		state.Addresses = append(state.Addresses, resolver.Address{Addr: l.Addr().String()})
	}
	var heard lastHeard
	voters := manual.NewBuilderWithScheme("voters")
	voters.InitialState(state)
	conn, err := grpc.NewClient("voters:///", grpc.WithResolvers(voters), grpc.WithDefaultServiceConfig(serviceConfig),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithUnaryInterceptor(heard.prefer))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	call := func(service string) string {
		var p peer.Peer
		_, _ = grpc_health_v1.NewHealthClient(conn).Check(t.Context(), &grpc_health_v1.HealthCheckRequest{Service: service}, grpc.Peer(&p))
		return p.Addr.String()
	}
	for reached := map[string]bool{}; len(reached) < 3; {
		reached[call("")] = true
	}

	preferred := state.Addresses[1].Addr
	heard.Store(&preferred)
	for _, service := range []string{"", "", "", "fails"} {
		if got := call(service); got != preferred {
			t.Fatalf("a request went to %s, want %s", got, preferred)
		}
	}
	heard.failed.Load().at = time.Now().Add(time.Hour) // The test must not depend on its speed.
	if first := call(""); first == call("") {
		t.Error("the requests do not rotate after a failure")
	}
}
