// Package metrics exports a server's Prometheus metrics.
//
// It defines the names, help texts and buckets of all metrics, and the collectors that gather them.
// Code that makes decisions based on metrics does not belong here. Measured components do not
// import this package: they are either queried or given a callback.
//
// On every scrape, each series is read from the component that owns it, so the series of removed
// objects disappear. Label values are the names of volumes and machines on this server, or come
// from small fixed sets.
package metrics

import (
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/argon-cluster/argon/internal/catalog"
)

const (
	// scrapeTimeout bounds the duration of one scrape.
	scrapeTimeout = 8 * time.Second
	// maxScrapes limits concurrent scrapes. A scrape counts until it ends, even if its client has disconnected.
	maxScrapes = 8
)

// Server holds the metrics of one server. It is safe for concurrent use.
type Server struct {
	registry                *prometheus.Registry
	leaseMargin, pass, plan prometheus.Histogram
	// Handler serves scrapes in the Prometheus text format or another negotiated format.
	http.Handler
}

// New returns the metrics of a server that runs the given version. Use [Server.Add] to register the
// collectors of its components once they exist. The votes callback reports whether this server runs
// an etcd member, in which case etcd's metrics are included.
func New(version string, votes func() bool, log *slog.Logger) *Server {
	s := &Server{
		registry: prometheus.NewRegistry(),
		leaseMargin: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "argon_lease_margin_seconds",
			Help:    "Time remaining on the server's lease at renewal. Bucket 0 counts renewals after the lease had expired.",
			Buckets: []float64{0, 0.5, 1, 1.5, 2, 5, 20},
		}),
		pass: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "argon_agent_pass_duration_seconds",
			Help:    "Duration of the agent's reconcile passes.",
			Buckets: []float64{0.0001, 0.001, 0.01, 0.1, 1, 10},
		}),
		plan: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "argon_controller_plan_duration_seconds",
			Help:    "Duration of the leader's cluster-wide planning passes. Only the leader plans.",
			Buckets: []float64{0.0001, 0.001, 0.01, 0.1, 1, 10},
		}),
	}
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "argon_build_info", Help: "Constant 1, labeled with the running version.", ConstLabels: prometheus.Labels{"version": version},
	})
	build.Set(1)
	s.registry.MustRegister(s.leaseMargin, s.pass, s.plan, build,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	s.Handler = promhttp.HandlerFor(prometheus.Gatherers{s.registry, etcdMetrics(votes)}, promhttp.HandlerOpts{
		// A failing collector must not hide the other metrics.
		ErrorHandling:       promhttp.ContinueOnError,
		ErrorLog:            scrapeErrors{log},
		Timeout:             scrapeTimeout,
		MaxRequestsInFlight: maxScrapes,
	})
	return s
}

// LeaseRenewed records the time that remained on the lease at renewal. Zero or less means that it
// had expired.
func (s *Server) LeaseRenewed(left time.Duration) { s.leaseMargin.Observe(max(left, 0).Seconds()) }

// Passed records the duration of an agent pass.
func (s *Server) Passed(took time.Duration) { s.pass.Observe(took.Seconds()) }

// Planned records the duration of a planning pass on the leader.
func (s *Server) Planned(took time.Duration) { s.plan.Observe(took.Seconds()) }

// Add registers additional collectors.
func (s *Server) Add(extra ...prometheus.Collector) { s.registry.MustRegister(extra...) }

// RegisterLeader exports the metrics that only the leader has, until end is called: the number of
// warnings that `argon status` shows, the number of unreachable servers on each network, and the state
// of backups.
func (s *Server) RegisterLeader(state func() *catalog.State, warnings func() int, unreachable func() map[string]int) (end func()) {
	c := &leader{state, warnings, unreachable}
	s.registry.MustRegister(c)
	return func() { s.registry.Unregister(c) }
}

var (
	clusterWarnings = desc("argon_cluster_warnings", "Number of warnings in `argon status`. Exported only by the leader.")
	failedLinks     = desc("argon_cluster_failed_links",
		"Number of servers that the leader reaches only on their other network. Exported only by the leader.", "network")
)

// leader is the collector of RegisterLeader.
type leader struct {
	state       func() *catalog.State
	warnings    func() int
	unreachable func() map[string]int
}

// Describe implements prometheus.Collector.
func (l *leader) Describe(out chan<- *prometheus.Desc) {
	out <- clusterWarnings
	out <- failedLinks
	for _, d := range backupDescs {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (l *leader) Collect(out chan<- prometheus.Metric) {
	out <- gauge(clusterWarnings, l.warnings())
	collectBackups(out, l.state())
	for network, servers := range l.unreachable() {
		out <- gauge(failedLinks, servers, network)
	}
}

type scrapeErrors struct{ log *slog.Logger }

// Println implements promhttp.Logger.
func (l scrapeErrors) Println(v ...any) { l.log.Warn("failed to gather some metrics", "err", v) }

// etcdMetrics gathers etcd's metrics, which are available only from the default registry.
func etcdMetrics(votes func() bool) prometheus.GathererFunc {
	return func() ([]*dto.MetricFamily, error) {
		if !votes() {
			return nil, nil
		}
		all, err := prometheus.DefaultGatherer.Gather()
		var own []*dto.MetricFamily
		for _, f := range all {
			// The etcd_debugging metrics are not stable across versions.
			if strings.HasPrefix(f.GetName(), "etcd_") && !strings.HasPrefix(f.GetName(), "etcd_debugging_") {
				own = append(own, f)
			}
		}
		return own, err
	}
}
