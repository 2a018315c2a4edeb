// Package metrics is what a server shows a monitoring system.
//
// What lives here: the names, the meanings and the buckets of all figures, and
// what gathers them when somebody asks. What must not: anything that decides by
// them. The parts that are measured do not know this package: they are asked, or
// are given a function to call.
//
// Each series has an owner that is asked at every scrape, so that nothing is
// shown of what is gone. Labels are names of volumes and machines that are on
// this server, and words of short lists.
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
)

// scrapeTimeout bounds how long the answer to one scrape may take.
const scrapeTimeout = 8 * time.Second

// Server is what one server shows. Safe for concurrent use.
type Server struct {
	registry                *prometheus.Registry
	leaseMargin, pass, plan prometheus.Histogram
	log                     *slog.Logger
}

// New makes the figures of a server that runs this version. [Server.Add] adds those
// of its parts once there are any.
func New(version string, log *slog.Logger) *Server {
	s := &Server{
		registry: prometheus.NewRegistry(),
		leaseMargin: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "argon_lease_margin_seconds",
			Help:    "How much of the server's lease was left when it was renewed. In the bucket 0: it had ended, and its machines with it.",
			Buckets: []float64{0, 0.5, 1, 1.5, 2, 5, 20},
		}),
		pass: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "argon_agent_pass_duration_seconds",
			Help:    "How long the server took to compare itself with the catalog.",
			Buckets: []float64{0.0001, 0.001, 0.01, 0.1, 1, 10},
		}),
		plan: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "argon_controller_plan_duration_seconds",
			Help:    "How long the leader took to plan for the whole cluster. Only the leader plans.",
			Buckets: []float64{0.0001, 0.001, 0.01, 0.1, 1, 10},
		}),
		log: log,
	}
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "argon_build_info", Help: "1; the label says which version runs.", ConstLabels: prometheus.Labels{"version": version},
	})
	build.Set(1)
	s.registry.MustRegister(s.leaseMargin, s.pass, s.plan, build,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return s
}

// LeaseRenewed notes how much of the lease was left; 0 or less: it had ended.
func (s *Server) LeaseRenewed(left time.Duration) { s.leaseMargin.Observe(max(left, 0).Seconds()) }

// Passed notes how long a pass of the agent took.
func (s *Server) Passed(took time.Duration) { s.pass.Observe(took.Seconds()) }

// Planned notes how long a plan of the leader took.
func (s *Server) Planned(took time.Duration) { s.plan.Observe(took.Seconds()) }

// Add shows what these collect from now on.
func (s *Server) Add(these ...prometheus.Collector) { s.registry.MustRegister(these...) }

// Lead shows what only the leader does, until end is called: how many warnings `argon
// status` has.
func (s *Server) Lead(warnings func() int) (end func()) {
	c := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "argon_cluster_warnings",
		Help: "How many warnings `argon status` has. Only the leader shows it.",
	}, func() float64 { return float64(warnings()) })
	s.registry.MustRegister(c)
	return func() { s.registry.Unregister(c) }
}

// Handler answers scrapes, in Prometheus' text format or what else is asked for.
// votes reports whether this server runs an etcd; its own figures are shown then.
func (s *Server) Handler(votes func() bool) http.Handler {
	return promhttp.HandlerFor(prometheus.Gatherers{s.registry, etcdFigures(votes)}, promhttp.HandlerOpts{
		// What can't be told is no reason to hide the rest.
		ErrorHandling: promhttp.ContinueOnError,
		ErrorLog:      scrapeErrors{s.log},
		Timeout:       scrapeTimeout,
	})
}

type scrapeErrors struct{ log *slog.Logger }

// Println implements promhttp.Logger.
func (l scrapeErrors) Println(v ...any) { l.log.Warn("not all metrics could be shown", "err", v) }

// etcdFigures are those that etcd keeps itself, in the process's own registry: the
// only place where they are to be had.
func etcdFigures(votes func() bool) prometheus.GathererFunc {
	return func() ([]*dto.MetricFamily, error) {
		if !votes() {
			return nil, nil
		}
		all, err := prometheus.DefaultGatherer.Gather()
		var own []*dto.MetricFamily
		for _, f := range all {
			// What it calls debugging changes from version to version.
			if strings.HasPrefix(f.GetName(), "etcd_") && !strings.HasPrefix(f.GetName(), "etcd_debugging_") {
				own = append(own, f)
			}
		}
		return own, err
	}
}
