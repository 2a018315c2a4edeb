// Package bench_test measures what matters to operators: failover time, the cost of an idle server,
// cluster formation time and volume performance.
//
// The benchmarks print tables for docs/performance.md. They make no assertions about timing,
// because a slow host is not a defect.
package bench_test

import (
	"cmp"
	"math"
	"slices"
	"testing"
	"time"
)

// quantile returns the nearest-rank quantile q of the samples.
func quantile[T cmp.Ordered](all []T, q float64) T {
	sorted := slices.Sorted(slices.Values(all))
	return sorted[int(math.Ceil(q*float64(len(sorted))))-1]
}

// report prints a table row and suppresses the default ns/op metric.
func report(b *testing.B, what string, all []time.Duration) {
	b.Helper()
	p50, p99 := quantile(all, 0.5), quantile(all, 0.99)
	b.ReportMetric(p50.Seconds(), "s/p50")
	b.ReportMetric(p99.Seconds(), "s/p99")
	b.ReportMetric(0, "ns/op")
	b.Logf("| %s | %d | %.2f s | %.2f s | %.2f s | %.2f s |", what, len(all),
		slices.Min(all).Seconds(), p50.Seconds(), p99.Seconds(), slices.Max(all).Seconds())
}

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}
