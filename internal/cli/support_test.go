package cli

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/daemon"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/support"
)

// diagnose returns simulated diagnostics for two servers. The first server fails to produce one
// file, and also returns a file path that points outside its own directory in the support bundle.
// The second server is unreachable.
func diagnose(_ context.Context, req *argonv1.DiagnoseRequest, s resource.Sender[argonv1.DiagnoseResponse]) error {
	if req.GetServer() != "" {
		return resource.Errorf(resource.ReasonUnavailable, "connection refused")
	}
	for _, m := range []*argonv1.DiagnoseResponse{
		{File: "argon.log", Data: []byte("one ")},
		{File: "argon.log", Data: []byte("two")},
		{File: "metrics.txt", Problem: "out of time"},
		{File: "../../../etc/passwd", Data: []byte("x")},
		{File: "records/machines.json", Data: []byte("{}")},
	} {
		if err := s.Send(m); err != nil {
			return err
		}
	}
	return nil
}

// unpack returns the files of a support bundle, by path without the top-level directory.
func unpack(t *testing.T, path string) map[string]string {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("bundle has mode %v, want 0600: %v", info.Mode(), err)
	}
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		if err != nil {
			t.Fatal(err)
		}
		data, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		_, name, _ := strings.Cut(h.Name, "/")
		files[name] = string(data)
	}
}

func TestSupport(t *testing.T) {
	dir := serveFake(t, &fakeAPI{more: []*argonv1.ServerView{{Server: &argonv1.Server{Meta: &argonv1.Meta{Name: "s2", Labels: map[string]string{"bmc": "https://root:S3CRET@bmc"}}, Roles: record.AllRoles()}}}})
	path := filepath.Join(t.TempDir(), "fault.tar.gz")
	r := runArgon(dir, "", "support", "-o", path)
	if r.code != 0 || !strings.Contains(r.err, path+": ") {
		t.Fatalf("%+v", r)
	}
	files := unpack(t, path)
	for name, want := range map[string]string{
		"servers/s1/argon.log": "one two", "servers/s1/etc/passwd": "x", "records/machines.json": "{}", "status.json": "office",
		"README": "servers/s1/metrics.txt: out of time\n  server s2: connection refused",
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s lacks %q: %q", name, want, files[name])
		}
	}
	if strings.Contains(files["status.json"], "S3CRET") {
		t.Error("status.json contains a URL password")
	}
	if !strings.Contains(r.err, "missing: server s2: connection refused\n") {
		t.Errorf("missing items are not reported: %s", r.err)
	}
}

// The bundle of a stopped server contains its log.
func TestSupportOfStoppedServer(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(t.TempDir(), "fault.tar.gz")
	if r := runArgon(dir, "", "support", "-o", path); r.code != 1 || !strings.Contains(r.err, "no argon server answers") {
		t.Errorf("without a server: %+v", r)
	}
	if _, err := os.Stat(path); err == nil {
		t.Error("an empty bundle was written")
	}
	if err := os.MkdirAll(daemon.LogDir(dir), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(daemon.LogDir(dir), "argon.log"), []byte("its last words\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := runArgon(dir, "", "support", "-o", path)
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	files := unpack(t, path)
	if files["servers/this-server/argon.log"] != "its last words\n" || !strings.Contains(files["README"], "no argon server answers") {
		t.Errorf("bundle contains %q", files)
	}
}

func (f *fakeAPI) GetSupportBundle(ctx context.Context, r *argonv1.GetSupportBundleRequest, s *connect.ServerStream[argonv1.GetSupportBundleResponse]) error {
	status := func(ctx context.Context) (*argonv1.StatusResponse, error) {
		return f.Status(ctx, &argonv1.StatusRequest{})
	}
	return support.Collector{ClusterStatus: status, Diagnose: diagnose, Now: time.Now}.GetSupportBundle(ctx, r, s)
}
