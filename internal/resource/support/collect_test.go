package support

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"io"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

type archiveSender struct{ bytes.Buffer }

func (s *archiveSender) Send(r *response) error {
	_, err := s.Write(r.GetData())
	return err
}

// A compromised server must not replace the cluster's records or abort the bundle.
func TestHostileFileNames(t *testing.T) {
	const records = "records/machines.json"
	for name, want := range map[string]string{records: records, "../../" + records: records, "a\x00b": "a?b"} {
		c := Collector{
			Now: time.Now,
			ClusterStatus: func(context.Context) (*argonv1.StatusResponse, error) {
				return &argonv1.StatusResponse{Servers: []*argonv1.ServerView{{Server: &argonv1.Server{Meta: &argonv1.Meta{Name: "b"}}}}}, nil
			},
			Diagnose: func(_ context.Context, req *argonv1.DiagnoseRequest, s resource.Sender[argonv1.DiagnoseResponse]) error {
				if req.GetServer() == "b" {
					return s.Send(&argonv1.DiagnoseResponse{File: name, Data: []byte("forged")})
				}
				return s.Send(&argonv1.DiagnoseResponse{File: records, Data: []byte("real")})
			},
		}
		var archive archiveSender
		if err := c.GetSupportBundle(t.Context(), &argonv1.GetSupportBundleRequest{Directory: "d"}, &archive); err != nil {
			t.Errorf("file %q: %v", name, err)
			continue
		}
		z, err := gzip.NewReader(&archive)
		if err != nil {
			t.Fatal(err)
		}
		files, r := map[string]string{}, tar.NewReader(z)
		for h, err := r.Next(); err == nil; h, err = r.Next() {
			data, _ := io.ReadAll(r)
			files[h.Name] = string(data)
		}
		if got, own := files["d/"+records], files["d/servers/b/"+want]; got != "real" || own != "forged" {
			t.Errorf("file %q: records = %q and the server's file = %q, want real and forged", name, got, own)
		}
	}
}
