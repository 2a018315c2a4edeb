package rpc

import (
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/cluster/protolimit"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// An overly complex request must be rejected before it is decoded. Any authenticated caller can send
// one, because a request is decoded before the caller's role is checked.
func TestComplexRequestIsRefusedBeforeDecoding(t *testing.T) {
	body := `{"unknown":[` + strings.Repeat("{},", int(protolimit.Default)) + `{}]}`
	req := httptest.NewRequest(http.MethodPost, argonv1connect.ClusterServiceStatusProcedure, strings.NewReader(body))
	req.Header.Set("Content-Type", "application/json")
	res := httptest.NewRecorder()
	ForSocket(New(&fakeLocal{}, slog.New(slog.DiscardHandler)).Handler()).ServeHTTP(res, req)
	if !strings.Contains(res.Body.String(), "too complex") {
		t.Errorf("got status %d and body %s, want a refusal of the request's complexity", res.Code, res.Body)
	}
}

func TestUnknownInputIsRefused(t *testing.T) {
	w := newTenants(t)
	const text, binary, stream = "application/json", "application/proto", "application/connect+proto"
	const field999 = "\xb8\x3e\x01"
	const header = "\x0a\x03\x0a\x01v" // an import header with the name v
	frame := func(m string) string { return "\x00\x00\x00\x00" + string(rune(len(m))) + m }
	for _, c := range []struct{ rpc, query, format, body, want string }{
		{"DeleteResource", "", text, `{"name": "v", "dryRun": true}`, "unknown field"},
		{"DeleteResource", "?dryRun=true", text, `{"name": "v"}`, "query parameters"},
		{"CreateResource", "", text + "; charset=utf-8", `{"resource": {"machine": {"spec": {"cores": 2}}}}`, "unknown field"},
		{"ListTasks", "", text, `{"states": ["UNAVAILABLE"]}`, "invalid value for enum"},
		{"ListTasks", "", text, `{"states": [99]}`, "unknown TaskState value 99"},
		{"WatchResources", "", "application/connect+json", frame(`{"x": 1}`), "unknown field"},
		{"DeleteResource", "", binary, field999, "unknown field"},
		{"WatchResources", "", stream, frame(field999), "unknown field"},
		{"ImportVolume", "", stream, frame("\x0a\x03" + field999), "header: unknown field"},
		{"ImportVolume", "", stream, frame(header) + frame(field999), "unknown field"},
		{"WatchResources", "", stream, frame("") + "\x02\x00\x00\x00\x02{}", "only messages"},
		{"WatchResources", "", "Application/Connect+Proto", frame("") + "\x02\x00\x00\x00\x02{}", "only messages"},
		{"ImportVolume", "", stream, frame(header) + "\x02\x00\x00\x00\x02{}", "only messages"},
		{"ListTasks", "", "application/grpc-web+proto", frame("") + "\x80\x00\x00\x00\x03a:\n", "only messages"},
	} {
		url := w.root.server.URL + procedureNamed(c.rpc) + c.query
		res, err := w.root.server.Client().Post(url, c.format, strings.NewReader(c.body))
		w.must(err)
		body, err := io.ReadAll(res.Body)
		w.must(errors.Join(err, res.Body.Close()))
		if !strings.Contains(string(body)+res.Header.Get("Grpc-Message"), c.want) {
			t.Errorf("%s%s %q: got %q, want %q", c.rpc, c.query, c.body, body, c.want)
		}
	}
}

// gRPC sends an error in trailers. A connection keeps their buffer, and a forwarding server limits their size.
func TestErrorsDoNotQuoteLargeInput(t *testing.T) {
	w := newTenants(t)
	message := `{"` + strings.Repeat("é", 1<<19) + `": 1}`
	body := string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message)))) + message
	for _, rpc := range []string{"DeleteResource", "WatchResources"} {
		res, err := w.root.server.Client().Post(w.root.server.URL+procedureNamed(rpc), "application/grpc-web+json", strings.NewReader(body))
		w.must(err)
		w.must(res.Body.Close())
		if got := res.Header.Get("Grpc-Message"); !strings.Contains(got, "unknown field") || len(got) > 3*maxErrorBytes {
			t.Errorf("%s: the error has %d bytes: %.100s", rpc, len(got), got)
		}
	}
	if got := toConnect(resource.Errorf(resource.ReasonNotFound, "%s", message)).Message(); len(got) > maxErrorBytes {
		t.Errorf("an operation's error has %d bytes", len(got))
	}
}

func TestOnlyServersMaySendUnknownFields(t *testing.T) {
	server := resource.Caller{Kind: resource.Server}
	for name, c := range map[string]struct {
		caller   resource.Caller
		request  proto.Message
		accepted bool
	}{
		"server":           {server, &peerv1.FetchImageRequest{}, true},
		"joining server":   {resource.Caller{}, &argonv1.AdmitRequest{}, true},
		"forwarded client": {resource.Caller{Kind: resource.Bearer, By: &server}, &argonv1.DeleteResourceRequest{Kind: "volume"}, false},
	} {
		c.request.ProtoReflect().SetUnknown([]byte("\xb8\x3e\x01"))
		err := checkRequest(resource.WithCaller(t.Context(), c.caller), connect.Peer{}, c.request)
		if (err == nil) != c.accepted {
			t.Errorf("%s: error = %v, want accepted = %t", name, err, c.accepted)
		}
	}
}

func TestCompressedRequestIsRefused(t *testing.T) {
	w := newTenants(t)
	resources := argonv1connect.NewResourceServiceClient(w.root, w.root.server.URL, connect.WithSendGzip())
	huge := schema.Wrap(secrets.New(nil, make([]byte, 2*MaxMessage)))
	_, err := call(t, resources.CreateResource, &argonv1.CreateResourceRequest{Resource: huge})
	if connect.CodeOf(err) != connect.CodeUnimplemented {
		t.Errorf("error = %v, want the compression refused", err)
	}
}
