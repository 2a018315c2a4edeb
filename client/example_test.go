package client_test

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
)

// dir is the server's data directory, which is client.DefaultDir on most servers.
var dir string

// On a server, connect through its local socket.
func ExampleDial() {
	c, err := client.Dial(client.Options{Socket: client.SocketPath(dir)})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	res, err := client.List[*argonv1.Machine](context.Background(), c, "", nil)
	if err != nil {
		log.Fatal(err)
	}
	for _, m := range res {
		fmt.Println(m.GetMeta().GetName(), "runs on", m.GetStatus().GetServerName())
	}
	// Output:
	// db runs on s1
	// web runs on s2
}

// All fetches a list page by page.
func ExampleAll() {
	c, err := client.Dial(client.Options{Socket: client.SocketPath(dir)})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	req := &argonv1.ListResourcesRequest{Kind: "machine", Selector: map[string]string{"team": "shop"}}
	for r, err := range client.All(context.Background(), c.Resources.ListResources, req, (*argonv1.ListResourcesResponse).GetResources) {
		if err != nil {
			log.Fatal(err)
		}
		m := r.GetMachine()
		fmt.Println(m.GetMeta().GetName())
	}
	// Output:
	// db
	// web
}

// A remote client needs a certificate, which `argon client create` issues. The first server in the
// list that responds is used.
func ExampleDial_remote() {
	credentials, err := client.LoadCredentials("/home/alice/.config/argon")
	if err != nil {
		log.Fatal(err)
	}
	c, err := client.Dial(client.Options{Address: "10.0.0.1,10.0.0.2", Credentials: credentials})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}

// An error from the server has a reason code for programs, and a message for people.
func ExampleDetailOf() {
	c, err := client.Dial(client.Options{Socket: client.SocketPath(dir)})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	_, err = client.Get[*argonv1.Machine](context.Background(), c, "mail")
	switch detail := client.DetailOf(err); detail.GetReason() {
	case argonv1.ErrorReason_ERROR_REASON_NOT_FOUND:
		fmt.Println("there is no", detail.GetKind(), detail.GetName())
	default:
		log.Fatal(err)
	}
	// Output: there is no machine mail
}

// A stream runs until its context is canceled.
func ExampleClient_events() {
	c, err := client.Dial(client.Options{Socket: client.SocketPath(dir)})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	events, err := c.Events.WatchEvents(ctx, &argonv1.WatchEventsRequest{Kind: "machine"})
	if err != nil {
		log.Fatal(err)
	}
	defer events.Close()
	for events.Receive() {
		e := events.Msg().GetEvent()
		fmt.Printf("%s: %s\n", e.GetSubjectName(), e.GetMessage())
		if e.GetReason() == "machine-running" {
			break
		}
	}
	// Output:
	// web: server s1 is lost
	// web: runs on s2
}

// exampleCluster is the fake server for the examples.
type exampleCluster struct {
	argonv1connect.UnimplementedResourceServiceHandler
	argonv1connect.UnimplementedEventServiceHandler
}

func (exampleCluster) ListResources(context.Context, *argonv1.ListResourcesRequest) (*argonv1.ListResourcesResponse, error) {
	on := func(name, server string) *argonv1.Resource {
		return schema.Wrap(&argonv1.Machine{Meta: &argonv1.Meta{Name: name}, Status: &argonv1.MachineStatus{ServerName: server}})
	}
	return &argonv1.ListResourcesResponse{Resources: []*argonv1.Resource{on("db", "s1"), on("web", "s2")}}, nil
}

func (exampleCluster) GetResource(_ context.Context, r *argonv1.GetResourceRequest) (*argonv1.GetResourceResponse, error) {
	refused := connect.NewError(connect.CodeNotFound, fmt.Errorf("machine %q does not exist", r.GetName()))
	detail, err := connect.NewErrorDetail(&argonv1.ErrorDetail{Reason: argonv1.ErrorReason_ERROR_REASON_NOT_FOUND, Kind: "machine", Name: r.GetName()})
	if err != nil {
		return nil, err
	}
	refused.AddDetail(detail)
	return nil, refused
}

func (exampleCluster) WatchEvents(ctx context.Context, _ *argonv1.WatchEventsRequest, s *connect.ServerStream[argonv1.WatchEventsResponse]) error {
	for _, e := range []*argonv1.Event{
		{SubjectName: "web", Reason: "machine-lost", Message: "server s1 is lost"},
		{SubjectName: "web", Reason: "machine-running", Message: "runs on s2"},
	} {
		if err := s.Send(&argonv1.WatchEventsResponse{Event: e}); err != nil {
			return err
		}
	}
	<-ctx.Done()
	return nil
}

// withExamples serves exampleCluster while the tests run.
type withExamples struct{ *testing.M }

// Run implements goleak.TestingM.
func (m withExamples) Run() int {
	var err error
	if dir, err = os.MkdirTemp("", "argon"); err != nil { // short enough for a socket path
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	if err := os.Mkdir(filepath.Join(dir, "run"), 0o700); err != nil {
		log.Fatal(err)
	}
	l, err := net.Listen("unix", client.SocketPath(dir))
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle(argonv1connect.NewResourceServiceHandler(exampleCluster{}))
	mux.Handle(argonv1connect.NewEventServiceHandler(exampleCluster{}))
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	server, done := &http.Server{Handler: mux, Protocols: &protocols}, make(chan struct{})
	go func() {
		defer close(done)
		_ = server.Serve(l)
	}()
	code := m.M.Run()
	_ = server.Close()
	<-done
	return code
}
