package rpc

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image"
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
	images, err := image.NewStore(image.Options{Dir: t.TempDir(), Log: w.env.Log, HTTP: origin.Client()})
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
