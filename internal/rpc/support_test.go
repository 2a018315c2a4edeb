package rpc

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// supportBundle returns the files of a bundle by path, and the items that are reported missing.
func (w *fixture) supportBundle() (files map[string]string, missing []string) {
	w.t.Helper()
	stream, err := w.cluster.GetSupportBundle(w.t.Context(), &argonv1.GetSupportBundleRequest{Directory: "d"})
	w.must(err)
	defer stream.Close()
	var archive bytes.Buffer
	for stream.Receive() {
		archive.Write(stream.Msg().GetData())
		if m := stream.Msg().GetMissing(); m != "" {
			missing = append(missing, m)
		}
	}
	w.must(stream.Err())
	z, err := gzip.NewReader(&archive)
	w.must(err)
	files = map[string]string{}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return files, missing
		}
		w.must(err)
		data, err := io.ReadAll(r)
		w.must(err)
		files[h.Name] = string(data)
	}
}

func TestSupportBundle(t *testing.T) {
	w := newFixture(t)
	w.plantSecrets()
	w.changeServer("B", func(s *argonv1.Server) { s.Meta.Labels = map[string]string{"bmc": "https://root:S3CRET@bmc"} })
	w.setPeers(noPeer{})
	files, missing := w.supportBundle()
	for name, want := range map[string]string{
		"d/status.json": "bmc", "d/records/machines.json": "alice", "d/servers/a/argon.log": "fetch https://x/y refused", "d/README": "server b: ",
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s lacks %.40q: %.300q", name, want, files[name])
		}
	}
	if n := len(files["d/servers/a/argon.log"]); n < 400_000 {
		t.Errorf("the log has only %d bytes", n)
	}
	for name, data := range files {
		if strings.Contains(data, "CRET") {
			t.Errorf("%s contains a secret", name)
		}
	}
	if len(missing) != 1 || !strings.Contains(missing[0], "connection refused") {
		t.Errorf("missing = %q, want only server b", missing)
	}
	stream, err := w.cluster.GetSupportBundle(t.Context(), &argonv1.GetSupportBundleRequest{Directory: "../etc"})
	w.must(err)
	defer stream.Close()
	stream.Receive()
	wantError(t, stream.Err(), connect.CodeInvalidArgument, "directory")
}

// A server that has only part of the catalog collects the bundle itself, but fetches the cluster
// status from a voter.
func TestSupportBundleOnNonVoter(t *testing.T) {
	w := confinedFixture(t)
	c := w.partialViewServer()
	c.env.Peers = ForwardTo(noPeer{}, "C")
	c.local.writeLog(t, "log of c")
	c.serve(ForSocket(New(c.local, c.env.Log).Handler()))
	files, _ := c.supportBundle()
	if got := files["d/servers/c/argon.log"]; got != "log of c\n" {
		t.Errorf("log = %q", got)
	}
	if got := files["d/status.json"]; !strings.Contains(got, "CLUSTER_STATE_READY") {
		t.Errorf("status.json is not from a voter: %.300s", got)
	}
}
