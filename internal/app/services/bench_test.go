package services_test

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func BenchmarkPut(b *testing.B) {
	s := serve(b, catalogtest.Start(b), "p", 1)
	for i := 0; b.Loop(); i++ {
		s.request("PUT", fmt.Sprintf("/kv/%d", i%1000), "x")
	}
}

// BenchmarkJob measures a job's full lifecycle.
func BenchmarkJob(b *testing.B) {
	s := serve(b, catalogtest.Start(b), "p", 1)
	for b.Loop() {
		_, _, job := s.request("POST", "/jobs/j", "x")
		_, _, claim := s.request("POST", "/jobs/j/take", "")
		s.request("PUT", claim.Get("Location"), "y")
		s.request("DELETE", job.Get("Location"), "")
	}
}

// BenchmarkMemory measures the memory per instance, with an idle socket and with a used one.
func BenchmarkMemory(b *testing.B) {
	etcd := catalogtest.Start(b)
	for _, used := range []bool{false, true} {
		b.Run(fmt.Sprintf("used=%v", used), func(b *testing.B) {
			const copies = 100
			for b.Loop() {
				before := inUse()
				for i := range copies {
					if s := serve(b, etcd, "p", i); used {
						s.request("GET", "/members", "")
						s.http.CloseIdleConnections()
					}
				}
				b.ReportMetric(float64(inUse()-before)/copies/1024, "KiB/copy")
			}
		})
	}
}

func inUse() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapInuse + m.StackInuse
}
