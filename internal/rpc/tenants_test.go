package rpc

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/dynamicpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/image"
)

// tenants is a cluster with the projects shop and lab. Its tests call RPCs by name with JSON, through
// the handlers that serve TLS connections and the admin socket.
type tenants struct {
	*fixture
	api    *API
	public *httptest.Server
	// root calls through the admin socket.
	root actor
	// skew is added to the server's clock.
	skew atomic.Int64
}

func newTenants(t *testing.T) *tenants {
	t.Helper()
	w := &tenants{fixture: newFixture(t)}
	w.env.Now = func() time.Time { return time.Now().Add(time.Duration(w.skew.Load())) }
	w.env.Instances = keylessInstances{}
	withKeys(w.fixture)
	w.agents()
	w.api = New(w.local, w.env.Log)
	t.Cleanup(w.api.StartTasks(context.Background()))
	w.public = w.listen(ForTLS(w.api.Handler(), nil))
	w.root = actor{t: t, server: w.listen(ForSocket(w.api.Handler())), header: http.Header{}}
	for _, project := range []string{"shop", "lab"} {
		w.root.ok("CreateProject", `{"name": %q}`, project)
		w.must(w.store.Images.Create(t.Context(), &catalogv1.Image{Meta: &argonv1.Meta{Name: "app", Project: project}, SourceFormat: string(image.App)}))
	}
	return w
}

func (w *tenants) listen(h http.Handler) *httptest.Server {
	s := httptest.NewUnstartedServer(h)
	s.EnableHTTP2, s.TLS = true, &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	s.StartTLS()
	w.t.Cleanup(s.Close)
	return s
}

func (w *tenants) anonymous() actor { return actor{t: w.t, server: w.public, header: http.Header{}} }

func (w *tenants) bearer(token string) actor {
	return w.anonymous().with("Authorization", "Bearer "+token)
}

// member creates a user with a role in a project, or in the cluster if project is empty, and logs the
// user in.
func (w *tenants) member(name string, role authz.Role, project string) actor {
	w.t.Helper()
	w.root.ok("CreateUser", `{"name": %q}`, name)
	if role != authz.None {
		w.root.ok("GrantRole", `{"user": %q, "binding": {"role": %d, "project": %q, "cluster": %t}}`, name, role, project, project == "")
	}
	return w.bearer(w.anonymous().ok("Login", `{"linkToken": %q}`, w.link(name)).get("token")).in(project)
}

// runAllOn starts every machine, and assigns it to a server as the controller would.
func (w *tenants) runAllOn(serverID string) {
	st, err := w.env.CurrentState(w.t.Context())
	w.must(err)
	for id := range st.Machines.All() {
		_, err := w.store.Machines.Update(w.t.Context(), id, func(m *catalogv1.Machine) error {
			m.Run.Desired, m.Assignment.ServerId = argonv1.DesiredState_DESIRED_STATE_RUNNING, serverID
			return nil
		})
		w.must(err)
	}
}

func (w *tenants) link(user string) string {
	_, token, _ := strings.Cut(w.root.ok("CreateLoginLink", `{"user": %q}`, user).get("url"), "#link=")
	return token
}

// actor makes calls with fixed headers.
type actor struct {
	t      *testing.T
	server *httptest.Server
	header http.Header
}

func (a actor) with(key, value string) actor {
	a.header = a.header.Clone()
	a.header.Set(key, value)
	return a
}

func (a actor) in(project string) actor { return a.with(client.ProjectHeader, project) }

// Do implements connect.HTTPClient.
func (a actor) Do(req *http.Request) (*http.Response, error) {
	maps.Copy(req.Header, a.header)
	return a.server.Client().Do(req)
}

func procedureNamed(name string) string {
	for procedure := range procedures() {
		if path.Base(procedure) == name {
			return procedure
		}
	}
	panic("no RPC is named " + name)
}

// reply is a response in JSON.
type reply string

// get returns the first string field with the given name, at any depth.
func (r reply) get(field string) string {
	if m := regexp.MustCompile(`"` + field + `":\s*"([^"]*)"`).FindStringSubmatch(string(r)); m != nil {
		return m[1]
	}
	return ""
}

func (r reply) has(text string) bool { return strings.Contains(string(r), text) }

// try calls an RPC. It reads a stream to its end, or a watch up to its initial state.
func (a actor) try(name, format string, args ...any) (reply, error) {
	a.t.Helper()
	name, request := expandStandardCall(name, fmt.Sprintf(format, args...))
	procedure := procedureNamed(name)
	method := methodOf(procedure)
	req := dynamicpb.NewMessage(method.Input())
	if err := protojson.Unmarshal([]byte(request), req); err != nil {
		a.t.Fatalf("%s: %v", name, err)
	}
	ctx, cancel := context.WithTimeout(a.t.Context(), time.Minute)
	defer cancel()
	c := connect.NewClient[dynamicpb.Message, dynamicpb.Message](a, a.server.URL+procedure, connect.WithResponseInitializer(func(_ connect.Spec, m any) error {
		*m.(*dynamicpb.Message) = *dynamicpb.NewMessage(method.Output())
		return nil
	}))
	if !method.IsStreamingServer() {
		res, err := c.CallUnary(ctx, connect.NewRequest(req))
		if err != nil {
			return "", err
		}
		return reply(protojson.Format(res.Msg)), nil
	}
	stream, err := c.CallServerStream(ctx, connect.NewRequest(req))
	if err != nil {
		return "", err
	}
	var all reply
	for stream.Receive() {
		all += reply(protojson.Format(stream.Msg()))
		if endless := strings.HasPrefix(name, "Watch") || name == "RotateSecretKey"; endless && (name != "WatchCluster" || all.has(`"synced"`)) {
			break
		}
	}
	return all, stream.Err()
}

func (a actor) ok(name, format string, args ...any) reply {
	a.t.Helper()
	res, err := a.try(name, format, args...)
	if err != nil {
		a.t.Fatalf("%s: %v", name, err)
	}
	return res
}

// fails checks that a call fails with an error that contains want.
func (a actor) fails(want, name, format string, args ...any) {
	a.t.Helper()
	if _, err := a.try(name, format, args...); err == nil || !strings.Contains(err.Error(), want) {
		a.t.Errorf("%s %s: got %v, want %q", name, fmt.Sprintf(format, args...), err, want)
	}
}

// manifest returns an Apply request for a YAML document.
func manifest(document string) string {
	return protojson.Format(&argonv1.ApplyRequest{Files: []*argonv1.ManifestFile{{Name: "a.yaml", Content: []byte(document)}}})
}
