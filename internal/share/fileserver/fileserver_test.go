package fileserver

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/share"
)

// exportOn returns the export of a file server on one server, whose only workload runs on another.
func exportOn(fileServer, workload string) share.Export {
	return share.Export{ServerID: fileServer, Clients: []share.Client{
		{Prefix: netip.MustParsePrefix("10.0.0.5/32"), Workload: true, ServerID: workload},
		{Prefix: netip.MustParsePrefix("192.0.2.0/24"), ReadOnly: true},
	}}
}

func TestCanReclaim(t *testing.T) {
	migrated := func(e share.Export) share.Export {
		e.Clients[0].MigrationID = "M"
		return e
	}
	for _, c := range []struct {
		name, client string
		before, now  share.Export
		want         bool
	}{
		{"fenced with the file server", "10.0.0.5", exportOn("a", "a"), exportOn("b", "c"), false},
		{"ran on another server", "10.0.0.5", exportOn("a", "c"), exportOn("b", "c"), true},
		{"migrated between other servers", "10.0.0.5", exportOn("a", "c"), exportOn("b", "d"), true},
		{"still assigned to the old server", "10.0.0.5", exportOn("a", "a"), exportOn("b", "a"), true},
		{"migrated while the file server crashed", "10.0.0.5", exportOn("a", "a"), exportOn("a", "c"), true},
		{"migrated after the crash", "10.0.0.5", exportOn("a", "a"), migrated(exportOn("b", "c")), true},
		{"fenced after a migration", "10.0.0.5", migrated(exportOn("a", "a")), migrated(exportOn("b", "c")), false},
		{"drained with the file server", "10.0.0.5", share.Export{}, exportOn("b", "c"), true},
		{"stopped", "10.0.0.5", share.Export{}, exportOn("b", ""), false},
		{"external host", "192.0.2.7", exportOn("a", "a"), exportOn("b", "c"), true},
		{"revoked", "10.0.0.6", exportOn("a", "c"), exportOn("b", "c"), false},
	} {
		if got := canReclaim(netip.MustParseAddr(c.client), c.before, c.now); got != c.want {
			t.Errorf("%s: canReclaim = %t, want %t", c.name, got, c.want)
		}
	}
}

func TestPrune(t *testing.T) {
	const workload, external, split = "::ffff:10.0.0.5-(15:Linux NFSv4.2 b)", "192.0.2.7-(1:x)", "192.0.2.8-(6:abc"
	for name, orderly := range map[string]bool{"failover": false, "orderly stop": true} {
		t.Run(name, func(t *testing.T) {
			r := recovery{dir: t.TempDir(), log: slog.New(slog.DiscardHandler)}
			dir := filepath.Join(r.dir, "v4recov")
			for _, record := range []string{workload, external, split + "/def)", "192.0.2.9-(7:short)", "192.0.2.9-(2:a/b)", "192.0.2.9-(2:a/c)", "junk"} {
				if err := os.MkdirAll(filepath.Join(dir, record), 0o700); err != nil {
					t.Fatal(err)
				}
			}
			want, err := []string{external, split + "def)"}, r.savePlacement(exportOn("a", "a"))
			if orderly {
				want, err = append(want, workload), errors.Join(err, r.forgetPlacement())
			}
			must(t, err)
			saved, err := r.open()
			must(t, err)
			defer saved.close()
			root := t.TempDir()
			must(t, r.restore(saved, root, exportOn("b", "c")))
			var kept []string
			entries, _ := os.ReadDir(filepath.Join(root, currentRecords))
			for _, e := range entries {
				kept = append(kept, e.Name())
			}
			if !slices.Equal(kept, want) {
				t.Errorf("kept %q, want %q", kept, want)
			}
		})
	}
}

func FuzzParseRecord(f *testing.F) {
	f.Add("::ffff:10.0.0.5-(15:Linux NFSv4.2 b)")
	f.Add("fd00::5-(1:))")
	f.Fuzz(func(t *testing.T, name string) {
		if client, valid := parseRecord(name); valid && (!client.IsValid() || client.Is4In6()) {
			t.Errorf("parseRecord(%q) = %v", name, client)
		}
	})
}

func TestGaneshaConfig(t *testing.T) {
	e := exportOn("a", "b")
	e.RootSquash, e.Clients = true, append(e.Clients, share.Client{Prefix: netip.MustParsePrefix("0.0.0.0/0")})
	rest := ganeshaConfig(e, volumeBackend(), "")
	for _, want := range []string{ // Ganesha uses the first matching block, so the order matters
		"Access_Type = None;", "Squash = Root_Squash;",
		"Clients = 10.0.0.5; Protocols = 4; Access_Type = RW;",
		"Clients = 192.0.2.0/24; Protocols = 4; Access_Type = RO;",
		"Clients = 0.0.0.0/1, 128.0.0.0/1;",
	} {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("%q is missing or out of order in:\n%s", want, ganeshaConfig(e, volumeBackend(), ""))
		}
	}
}

func TestWatchdog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Ganesha responds twice, each time after one failure fewer than the limit, and then hangs.
		pings, readied := 0, 0
		var lastResponse time.Time
		err := watchdog(t.Context(), func(ctx context.Context) error {
			if pings++; pings == maxFailedPings || pings == 2*maxFailedPings {
				lastResponse = time.Now()
				return nil
			}
			<-ctx.Done()
			return ctx.Err()
		}, func() { readied++ })
		if !errors.Is(err, context.DeadlineExceeded) || pings != 3*maxFailedPings || readied != 1 {
			t.Errorf("watchdog returned %v after %d pings and %d calls of ready", err, pings, readied)
		}
		if got, want := time.Since(lastResponse), (maxFailedPings+1)*pingInterval; got != want {
			t.Errorf("the hang was detected after %v of simulated time, want %v", got, want)
		}
	})
}

func TestMinorVersions(t *testing.T) {
	for version, want := range map[string]string{
		"V4.3": "1", "V6.1": "1", "V6-dev.3": "1", "unknown": "1",
		"V6.2": "1, 2", "V6.5": "1, 2", "V7-dev.1": "1, 2", "V10.0": "1, 2",
	} {
		if got := minorVersions("NFS-Ganesha Release = " + version + "\n"); got != want {
			t.Errorf("%s: got %q, want %q", version, got, want)
		}
	}
}
