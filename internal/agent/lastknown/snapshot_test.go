package lastknown

import (
	"bytes"
	"context"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/network/layout"
)

func TestKeepAndLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "snapshot")
		want := layout.Network{
			ID: "n", Name: "renamed", Subnets: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")},
			Members: []layout.Member{{Machine: "web", Addresses: []netip.Addr{netip.MustParseAddr("10.1.0.2")}}},
		}
		names := make(chan string, 3)
		take := func() *Snapshot {
			n := want
			n.Name, n.FloatingIPs = <-names, []layout.FloatingIP{{Router: layout.Router{Password: "hunter2"}}}
			return Take("first", catalog.NewState(), []layout.Network{n}, nil)
		}
		names <- "old"
		names <- want.Name
		ctx, cancel := context.WithTimeout(t.Context(), minPause+time.Millisecond)
		defer cancel()
		Keep(ctx, path, take, slog.New(slog.DiscardHandler))

		if s, err := Load(path, "first"); err != nil || !reflect.DeepEqual(s.Networks, []layout.Network{want}) {
			t.Errorf("Load = %+v, %v; want the state at the daemon's exit", s, err)
		}
		if s, err := Load(path, "second"); s != nil || err != nil {
			t.Errorf("Load under another supervisor = %+v, %v", s, err)
		}
		if data, err := os.ReadFile(path); err != nil || bytes.Contains(data, []byte("hunter2")) {
			t.Errorf("the file holds a password: %s, %v", data, err)
		}
	})
}
