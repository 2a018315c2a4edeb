package metrics

import (
	"bytes"
	"context"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	_ "go.etcd.io/etcd/server/v3/embed"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/fence"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/history"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/proxy"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// attached is a stub attachment with a fixed condition.
type attached struct{ condition argonv1.VolumeCondition }

func (a attached) Status() *argonv1.PrimaryStatus {
	return &argonv1.PrimaryStatus{Condition: a.condition}
}

func (attached) Counters() mirror.Counters {
	return mirror.Counters{Entered: 2, Left: 1, Resynced: 4096}
}

// newTestServer returns a Server with all collectors registered.
func newTestServer(t *testing.T, votes bool) (s *Server, served *Volumes, st *catalog.State) {
	t.Helper()
	st = catalog.NewState()
	st.Revision = 7
	st.Servers.Put("S", &argonv1.Server{Meta: &argonv1.Meta{Name: "s1"}, Disks: []*argonv1.Disk{{Problem: "it is gone"}}, Roles: record.AllRoles()})
	st.Usage.Put("S", &argonv1.Usage{Shares: []*argonv1.ShareUsage{{Name: "home"}, {Name: "home", Project: "team"}}, FreeBytes: 5, TotalBytes: 10})
	st.Stores.Put("B", &catalogv1.Store{Meta: &argonv1.Meta{Name: "big"}})
	st.Volumes.Put("V", &catalogv1.Volume{
		Meta: &argonv1.Meta{Name: "db"}, DesiredReplicas: 2,
		Replicas: []*argonv1.Replica{{State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC}, {State: argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC}},
	})
	st.Machines.Put("M", &catalogv1.Machine{
		Meta: &argonv1.Meta{Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "S"}, Status: &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_PAUSED},
	})
	st.Machines.Put("C", &catalogv1.Machine{
		Meta: &argonv1.Meta{Name: "shop-1", Project: "team"}, Kind: record.KindContainer, InstanceOf: &argonv1.InstanceOf{App: "shop", Number: 1},
		Assignment: &catalogv1.Assignment{ServerId: "S"}, Status: &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING},
	})
	state := func() *catalog.State { return st }
	s, served = New("v1", func() bool { return votes }, slog.New(slog.DiscardHandler)), NewVolumes(state)
	s.Add(served, Parts{
		ServerID: "S", State: state, Behind: func() time.Duration { return time.Second }, Events: func() int { return 3 },
		Fencing: func(context.Context) fence.Stats { return fence.Stats{Lapses: 1, Resumed: 2, Frozen: 3} },
		Load:    func() agent.Load { return agent.Load{Running: 1, Waiting: 2, Guests: 1, Machines: []string{"M", "C"}} },
	})
	s.Add(Usage{ServerID: "S", State: state, Read: func(context.Context) (map[string]history.Counters, error) {
		return map[string]history.Counters{"S": {MemoryBytes: 9}, "C": {CPUSeconds: 1.5}}, nil
	}})
	const mac = "52:54:00:00:00:01"
	router := catalog.NewState()
	router.Machines.Put("R", &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "R", Name: "router"}, Assignment: &catalogv1.Assignment{ServerId: "S"},
		Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{Mac: mac}}},
	})
	s.Add(Spoofing{ServerID: "S", State: router.Relink, Read: func() (map[string]uint64, error) {
		return map[string]uint64{layout.TapName("R", mac): 6}, nil
	}})
	router.Machines.Get("R").Spec.OnFailure = argonv1.FailoverPolicy_FAILOVER_POLICY_CONTINUE
	s.Add(Protection{ServerID: "S", State: router.Relink, Read: func() map[string]faulttolerance.Stats {
		return map[string]faulttolerance.Stats{"R": {}}
	}})
	st.Routes.Put("W", &catalogv1.Route{Meta: &argonv1.Meta{Name: "www"}})
	s.Add(Routes{State: state, Read: func(context.Context) (map[string]proxy.Stats, error) {
		return map[string]proxy.Stats{"W": {Bytes: 1}, "removed": {}}, nil
	}})
	t.Cleanup(s.RegisterLeader(backupState, func() int { return 4 }, func() map[string]int { return map[string]int{"data": 2} }))
	return s, served, st
}

// scrape returns the body of a scrape response.
func scrape(t *testing.T, s *Server) string {
	t.Helper()
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	if w.Code != http.StatusOK {
		t.Fatalf("scrape returned status %d: %s", w.Code, w.Body)
	}
	return w.Body.String()
}

func wantLines(t *testing.T, text string, want bool, lines ...string) {
	t.Helper()
	for _, l := range lines {
		if has := strings.Contains("\n"+text, "\n"+l+"\n"); has != want {
			t.Errorf("line %q present = %v, want the opposite", l, has)
		}
	}
}

func TestExportedMetrics(t *testing.T) {
	s, served, st := newTestServer(t, false)
	v := served.Open("V")
	v.Attach(attached{argonv1.VolumeCondition_VOLUME_CONDITION_WAITING})
	v.Took(volume.OpWrite, 3*time.Millisecond)
	v.Took(volume.OpTrim, time.Second) // not measured
	s.LeaseRenewed(2200 * time.Millisecond)
	s.LeaseRenewed(-time.Second)
	text := scrape(t, s)
	wantLines(t, text, true,
		`argon_build_info{version="v1"} 1`,
		`argon_lease_lapses_total 1`,
		`argon_lease_lapse_guests_total{outcome="resumed"} 2`,
		`argon_guests_frozen 3`,
		`argon_workload_spoofed_packets_total{mac="52:54:00:00:00:01",project="default",workload="router"} 6`,
		`argon_volume_request_duration_seconds_bucket{op="write",project="default",volume="db",le="0.001"} 0`,
		`argon_volume_request_duration_seconds_bucket{op="write",project="default",volume="db",le="0.005"} 1`,
		`argon_volume_request_duration_seconds_count{op="flush",project="default",volume="db"} 0`,
		`argon_volume_waiting{project="default",volume="db"} 1`,
		`argon_volume_replicas_desired{project="default",volume="db"} 2`,
		`argon_volume_replicas_in_sync{project="default",volume="db"} 1`,
		`argon_volume_in_sync_changes_total{change="left",project="default",volume="db"} 1`,
		`argon_volume_resync_bytes_total{project="default",volume="db"} 4096`,
		`argon_lease_margin_seconds_bucket{le="0"} 1`,
		`argon_lease_margin_seconds_bucket{le="2"} 1`,
		`argon_lease_margin_seconds_bucket{le="5"} 2`,
		`argon_machines{state="paused"} 1`,
		`argon_machines{state="running"} 0`,
		`argon_machine_state{machine="web",project="default",state="paused"} 1`,
		`argon_app_instances{state="running"} 1`,
		`argon_app_instance_state{app="shop",app_instance="shop-1",project="team",state="running"} 1`,
		`argon_agent_steps{state="waiting"} 2`,
		`argon_workload_cpu_seconds_total{app="shop",project="team",workload="shop-1"} 1.5`,
		`argon_server_memory_bytes{server="s1"} 9`,
		`argon_share_files{project="team",share="home"} 0`,
		`argon_events_waiting 3`,
		`argon_catalog_revision 7`,
		`argon_disk_unusable 1`,
		`argon_disk_free_bytes 5`,
		`argon_cluster_warnings 4`,
		`argon_cluster_failed_links{network="data"} 2`,
	)
	if strings.Contains(text, "\netcd_") {
		t.Error("etcd metrics are exported by a server that runs no etcd")
	}
	// Removed objects and old names are no longer exported.
	st.Volumes.Get("V").Meta.Name = "data"
	st.Machines.Delete("M")
	text = scrape(t, s)
	wantLines(t, text, true, `argon_volume_waiting{project="default",volume="data"} 1`)
	if strings.Contains(text, `volume="db"`) || strings.Contains(text, `machine="web"`) {
		t.Error("a stale name is still exported")
	}
	again := served.Open("V") // Reopen before the previous attachment is closed.
	v.Close()
	if !strings.Contains(scrape(t, s), `volume="data"`) {
		t.Error("closing the previous attachment removed the new attachment's metrics")
	}
	again.Close()
	if strings.Contains(scrape(t, s), `volume="data"`) {
		t.Error("a closed volume is still exported")
	}
}

// Leader metrics are removed when leadership ends and registered again for the next term.
func TestLeaderMetrics(t *testing.T) {
	s := New("v1", func() bool { return false }, slog.New(slog.DiscardHandler))
	for range 2 {
		end := s.RegisterLeader(backupState, func() int { return 0 }, func() map[string]int { return nil })
		wantLines(t, scrape(t, s), true, "argon_cluster_warnings 0")
		end()
		wantLines(t, scrape(t, s), false, "argon_cluster_warnings 0")
	}
}

// Metric names follow the Prometheus conventions.
func TestConventions(t *testing.T) {
	s, served, _ := newTestServer(t, false)
	served.Open("V").Attach(attached{argonv1.VolumeCondition_VOLUME_CONDITION_SERVING})
	problems, err := promlint.New(bytes.NewBufferString(scrape(t, s))).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		if strings.HasPrefix(p.Metric, "argon_") {
			t.Errorf("%s: %s", p.Metric, p.Text)
		}
	}
}

var metricName = regexp.MustCompile(`\b(?:argon|etcd|process|go)_[a-z0-9_]+[a-z0-9]\b`)

// exportedNames returns the names of all series that a leader exports.
func exportedNames(t *testing.T) map[string]bool {
	s, served, _ := newTestServer(t, true)
	served.Open("V").Attach(attached{argonv1.VolumeCondition_VOLUME_CONDITION_SERVING})
	there := map[string]bool{}
	for line := range strings.Lines(scrape(t, s)) {
		if name := metricName.FindString(line); name != "" && !strings.HasPrefix(line, "#") {
			there[name] = true
		}
	}
	return there
}

func TestDashboardAndAlertsUseExportedMetrics(t *testing.T) {
	exported := exportedNames(t)
	for _, file := range []string{"alerts.yaml", "dashboard.json"} {
		text, err := os.ReadFile("../../../examples/monitoring/" + file)
		names := metricName.FindAllString(string(text), -1)
		if err != nil || len(names) == 0 {
			t.Fatalf("found no metrics in %s: %v", file, err)
		}
		for _, name := range names {
			if !exported[name] {
				t.Errorf("%s uses %s, which is not exported", file, name)
			}
		}
	}
}

// Every documented metric is exported, and every exported Argon metric is documented.
func TestDocumentation(t *testing.T) {
	there := exportedNames(t)
	doc, err := os.ReadFile("../../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	named := map[string]bool{}
	for _, name := range metricName.FindAllString(string(doc), -1) {
		named[name] = true
		if !there[name] && !there[name+"_count"] {
			t.Errorf("docs/reference/metrics.md lists %s, which is not exported", name)
		}
	}
	parts := regexp.MustCompile(`_(bucket|sum|count)$`)
	for _, name := range slices.Sorted(maps.Keys(there)) {
		if strings.HasPrefix(name, "argon_") && !named[name] && !named[parts.ReplaceAllString(name, "")] {
			t.Errorf("docs/reference/metrics.md does not list %s", name)
		}
	}
	if len(named) < 10 {
		t.Errorf("only %d metrics found in the documentation", len(named))
	}
}

// BenchmarkTook measures the metrics overhead per volume request. Compare it with BenchmarkServer
// in package nbd, which measures the whole request.
func BenchmarkTook(b *testing.B) {
	v := NewVolumes(nil).Open("V")
	for b.Loop() {
		submitted := time.Now()
		v.Took(volume.OpWrite, time.Since(submitted))
	}
	b.ReportAllocs()
}

// A server can be scraped before it has read the catalog, and a panic in a collector ends the daemon.
func TestProtectionBeforeTheCatalogIsLoaded(t *testing.T) {
	out := make(chan prometheus.Metric, 1)
	Protection{State: func() *catalog.State { return nil }, Read: func() map[string]faulttolerance.Stats { return nil }}.Collect(out)
	if len(out) > 0 {
		t.Errorf("exported %v without a catalog", (<-out).Desc())
	}
}

// Gathering cannot be canceled, so a client that abandons its scrapes could otherwise pile up any amount of work.
func TestAbandonedScrapesAreLimited(t *testing.T) {
	gathering, release := make(chan struct{}), make(chan struct{})
	defer close(release)
	h := New("test", func() bool {
		gathering <- struct{}{}
		<-release
		return false
	}, slog.New(slog.DiscardHandler))
	abandoned, cancel := context.WithCancel(t.Context())
	cancel()
	for range maxScrapes {
		h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(abandoned, http.MethodGet, "/", nil))
		<-gathering
	}
	res := httptest.NewRecorder()
	h.ServeHTTP(res, httptest.NewRequest(http.MethodGet, "/", nil))
	if !strings.Contains(res.Body.String(), "Limit of concurrent requests") {
		t.Errorf("got the status %d: %s", res.Code, res.Body)
	}
}
