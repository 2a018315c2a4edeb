package metrics

import (
	"context"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/proxy"
)

// Routes is a collector that exports the counters of this server's proxy.
type Routes struct {
	State func() *catalog.State
	// Read returns the counters by route ID.
	Read func(context.Context) (map[string]proxy.Stats, error)
}

var (
	routeRequests = desc("argon_route_requests_total", "Completed requests, by the class of their status.", "project", "route", "code")
	routeBytes    = desc("argon_route_response_bytes_total", "Bytes in the bodies of responses.", "project", "route")
	routeDuration = desc("argon_route_request_duration_seconds", "Time from a request's header to the end of its response.",
		"project", "route")
)

// Describe implements prometheus.Collector. It sends no descriptors, because the set of series changes.
func (r Routes) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (r Routes) Collect(out chan<- prometheus.Metric) {
	st := r.State()
	if st == nil || st.Routes.Len() == 0 {
		return
	}
	all, _ := r.Read(context.Background()) // A proxy that does not answer has no series, and causes a cluster warning.
	for id, stats := range all {
		route := st.Routes.Get(id)
		if route == nil {
			continue
		}
		project, name := record.ProjectName(route.GetMeta().GetProject()), route.GetMeta().GetName()
		var total uint64
		for i, n := range stats.Classes {
			out <- counter(routeRequests, n, project, name, strconv.Itoa(i+1)+"xx")
			total += n
		}
		buckets := map[float64]uint64{}
		for i, bound := range proxy.DurationBounds() {
			buckets[bound.Seconds()] = stats.Durations[i]
		}
		out <- counter(routeBytes, stats.Bytes, project, name)
		out <- prometheus.MustNewConstHistogram(routeDuration, total, stats.Time.Seconds(), buckets, project, name)
	}
}
