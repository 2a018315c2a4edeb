package rpc

import (
	"crypto/sha256"
	"crypto/sha512"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestCreateMachineFromURL(t *testing.T) {
	w := newFixture(t)
	var downloads atomic.Int32
	origin := httptest.NewTLSServer(http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) {
		downloads.Add(1)
		_, _ = rw.Write(disk(resource.MiB))
	}))
	defer origin.Close()
	create := func(name, url string) (imported bool, err error) {
		stream, err := w.machines.CreateMachineFromUrl(t.Context(), &argonv1.CreateMachineFromUrlRequest{
			Url: url, Machine: &argonv1.Machine{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.MachineSpec{Stopped: true}},
		})
		w.must(err)
		defer stream.Close()
		var res *argonv1.Machine
		for stream.Receive() {
			imported, res = imported || stream.Msg().GetImported(), stream.Msg().GetMachine()
		}
		if stream.Err() == nil && !slices.Equal(res.GetStatus().GetVolumeNames(), []string{name}) {
			t.Errorf("%s: result = %v", name, res)
		}
		return imported, stream.Err()
	}
	// The default import policy forbids loopback addresses, which includes the address of the
	// test's HTTP server.
	for _, url := range []string{origin.URL + "/debian.img", "http://example.org/a.img", "file:///etc/passwd", "image://app", "/etc/passwd", ""} {
		if _, err := create("web", url); connect.CodeOf(err) != connect.CodeInvalidArgument {
			t.Errorf("%q: error %v, want invalid_argument", url, err)
		}
	}
	images, err := image.NewStore(image.Options{Dir: t.TempDir(), HTTP: origin.Client()})
	w.must(err)
	w.env.Images = images
	for _, name := range []string{"web", "db"} {
		if imported, err := create(name, origin.URL+"/debian.img"); err != nil || imported != (name == "web") || downloads.Load() != 1 {
			t.Fatalf("%s: imported = %v, %d downloads, error %v", name, imported, downloads.Load(), err)
		}
	}
	_, err = create("other", origin.URL+"/testing/debian.img")
	wantError(t, err, connect.CodeAlreadyExists, "image debian")
}

func TestCloudImages(t *testing.T) {
	w, data := newFixture(t), disk(resource.MiB)
	origin := httptest.NewTLSServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/SUMS" {
			_, _ = rw.Write(data)
			return
		}
		fmt.Fprintf(rw, "%x *wrong.img\n%x  plain.img\nSHA256 (tagged.img) = %x\n", sha256.Sum256(nil), sha512.Sum512(data), sha256.Sum256(data))
	}))
	defer origin.Close()
	images, err := image.NewStore(image.Options{Dir: t.TempDir(), HTTP: origin.Client()})
	w.must(err)
	w.env.Images = images
	text := ""
	for _, name := range []string{"plain", "tagged", "wrong", "unlisted"} {
		text += fmt.Sprintf("%s:1.0 %s %s/%[1]s.img SUMS\n", name, runtime.GOARCH, origin.URL)
	}
	list, err := fetch.ParseCloudImages(text + "foreign:1.0 s390x " + origin.URL + "/plain.img SUMS")
	w.must(err)
	_, err = call(t, w.cluster.SetCluster, &argonv1.SetClusterRequest{Settings: &argonv1.Settings{CloudImages: list}})
	w.must(err)
	for i, tt := range []struct{ name, want string }{
		{"plain:1.0", "plain-1-0 true"},
		{"plain:1.0", "plain-1-0 false"},
		{"tagged:1.0", "tagged-1-0 true"},
		{"wrong:1.0", "differs from the published checksum"},
		{"unlisted:1.0", "has no checksum for unlisted.img"},
		{"foreign:1.0", "is not available for"},
		{"debian:13", "want one of plain:1.0, tagged:1.0"},
	} {
		stream, err := w.machines.CreateMachineFromUrl(t.Context(), &argonv1.CreateMachineFromUrlRequest{
			Url: tt.name, Machine: &argonv1.Machine{Meta: &argonv1.Meta{Name: fmt.Sprint("m", i)}, Spec: &argonv1.MachineSpec{Stopped: true}},
		})
		w.must(err)
		got := ""
		for stream.Receive() {
			if m := stream.Msg(); m.GetImage() != "" {
				got = fmt.Sprintf("%s %t", m.GetImage(), m.GetImported())
			}
		}
		if stream.Err() != nil {
			got = stream.Err().Error()
		}
		if stream.Close(); !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
