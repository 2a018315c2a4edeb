package sim

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"path"
	"runtime"
	"runtime/pprof"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// partLabel is the pprof label that attributes CPU time to a part of the simulation. Goroutines
// inherit labels from their creator.
const partLabel = "part"

// withPartLabel runs do, and every goroutine that it starts, with the label of the given part.
func withPartLabel(ctx context.Context, part string, do func()) {
	pprof.Do(ctx, pprof.Labels(partLabel, part), func(context.Context) { do() })
}

const (
	votersPart  = "voters"
	relaysPart  = "relays"
	serversPart = "servers"
)

// Load is the resource usage of a running cluster.
type Load struct {
	// These fields are CPU usage in cores. Voters covers etcd and the leader, including catalog
	// distribution if the cluster has no relays. Relays covers the relays, and Servers covers the
	// simulated servers and their clients. Rest covers Go's scheduler and garbage collector for all
	// parts.
	Voters, Relays, Servers, Rest float64
	// Process is the CPU usage of the whole process in cores, as reported by the kernel.
	Process float64
	// Writes is the number of catalog writes per second. Keys is the number of changed keys per
	// second, by key prefix.
	Writes float64
	Keys   map[string]float64
	// Profile is the underlying CPU profile, for go tool pprof.
	Profile []byte
}

// Measure measures the load for the duration d.
func (w *World) Measure(ctx context.Context, d time.Duration) (Load, error) {
	before, err := w.revision(ctx)
	if err != nil {
		return Load{}, err
	}
	var profile bytes.Buffer
	if err := pprof.StartCPUProfile(&profile); err != nil {
		return Load{}, fmt.Errorf("profile: %w", err)
	}
	began, used := time.Now(), cpuTime()
	err = backoff.Sleep(ctx, d)
	used, d = cpuTime()-used, time.Since(began)
	pprof.StopCPUProfile()
	after, errAfter := w.revision(ctx)
	if err := errors.Join(err, errAfter); err != nil {
		return Load{}, err
	}
	whole := profile.Bytes()
	parts, err := cpuByPart(&profile)
	if err != nil {
		return Load{}, err
	}
	changed, err := w.changedKeys(ctx, before, after)
	if err != nil {
		return Load{}, err
	}
	l := Load{Process: used.Seconds() / d.Seconds(), Writes: float64(after-before) / d.Seconds(), Keys: map[string]float64{}}
	for kind, n := range changed {
		l.Keys[kind] = float64(n) / d.Seconds()
	}
	cores := func(part string) float64 { return parts[part].Seconds() / d.Seconds() }
	l.Voters, l.Relays, l.Servers, l.Rest = cores(votersPart), cores(relaysPart), cores(serversPart), cores("")
	l.Profile = whole
	return l, nil
}

// MeasureLeases is like Measure, but during the measurement the servers only renew their leases and
// make no other periodic writes.
func (w *World) MeasureLeases(ctx context.Context, d time.Duration) (Load, error) {
	w.quiet.Store(true)
	defer w.quiet.Store(false)
	return w.Measure(ctx, d)
}

// Peers returns how many other servers one server sends traffic to, counted separately for its
// attached volumes and for its networks. Each result is the maximum over a sample of fifty servers.
func (w *World) Peers() (volumes, networks int) {
	st := w.firstVoter().view.State()
	for i := 0; i < w.opts.Servers; i += max(1, w.opts.Servers/50) {
		id, replicas, tunnels := ID("s", i), map[string]bool{}, map[netip.Addr]bool{}
		for v := range st.VolumesOn(id) {
			for _, on := range record.ReplicaServers(v) {
				if v.GetAttachment().GetServerId() == id && on != id {
					replicas[on] = true
				}
			}
		}
		for _, n := range layout.Of(st, id) {
			for _, m := range n.Members {
				if m.Endpoint.IsValid() {
					tunnels[m.Endpoint] = true
				}
			}
		}
		volumes, networks = max(volumes, len(replicas)), max(networks, len(tunnels))
	}
	return volumes, networks
}

func (w *World) revision(ctx context.Context) (int64, error) {
	res, err := w.anyVoter().member.Client().Get(ctx, "any")
	if err != nil {
		return 0, fmt.Errorf("get catalog revision: %w", err)
	}
	return res.Header.Revision, nil
}

// changedKeys counts the changes in the revision range (after, until] by key directory. It replays
// them from etcd afterwards, so that counting does not affect the measurement.
func (w *World) changedKeys(ctx context.Context, after, until int64) (map[string]int, error) {
	kinds := map[string]int{}
	if after == until {
		return kinds, nil
	}
	ctx, enough := context.WithCancel(ctx)
	defer enough()
	for some := range w.anyVoter().member.Client().Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(after+1)) {
		if err := some.Err(); err != nil {
			return nil, fmt.Errorf("replay catalog changes: %w", err)
		}
		for _, e := range some.Events {
			if e.Kv.ModRevision > until {
				return kinds, nil
			}
			kinds[path.Dir(string(e.Kv.Key))]++
		}
		if n := len(some.Events); n > 0 && some.Events[n-1].Kv.ModRevision == until {
			return kinds, nil
		}
	}
	return nil, fmt.Errorf("replay catalog changes: %w", ctx.Err())
}

// CatalogSize returns the size of the catalog in etcd, in bytes.
func (w *World) CatalogSize(ctx context.Context) (int64, error) {
	load, err := w.anyVoter().member.Maintenance.CatalogLoad(ctx)
	return int64(load.GetUsedBytes()), err
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // Getrusage fails only for invalid arguments.
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// VoterHeap stops all simulated servers. It returns the heap size per voter that remains
// afterwards, in bytes, and the duration of a garbage collection of that heap. Only Close may be
// called afterwards.
func (w *World) VoterHeap() (heap int64, collection time.Duration) {
	w.stopServers()
	runtime.GC()
	began := time.Now()
	runtime.GC()
	took := time.Since(began)
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc+m.StackInuse) / int64(len(w.voters)), took / time.Duration(len(w.voters))
}

// The relevant field numbers of a profile (profile.proto in github.com/google/pprof).
const (
	profileSample, profileStrings       = 2, 6
	sampleValues, sampleLabel           = 2, 3
	labelKey, labelString               = 1, 2
	cpuValue                      uint8 = 1 // The sample count comes first.
)

// cpuByPart sums a profile's CPU time by partLabel. Unlabeled samples are under the empty string.
func cpuByPart(r io.Reader) (map[string]time.Duration, error) {
	unzipped, err := gzip.NewReader(r)
	if err != nil {
		return nil, fmt.Errorf("read profile: %w", err)
	}
	profile, err := io.ReadAll(unzipped)
	if err != nil {
		return nil, fmt.Errorf("read profile: %w", err)
	}
	var names []string
	var samples [][]byte
	fields(profile, func(n protowire.Number, _ uint64, b []byte) {
		switch n {
		case profileSample:
			samples = append(samples, b)
		case profileStrings:
			names = append(names, string(b))
		}
	})
	parts := map[string]time.Duration{}
	for _, sample := range samples {
		part, values := "", []uint64(nil)
		fields(sample, func(n protowire.Number, v uint64, b []byte) {
			switch {
			case n == sampleValues && b == nil:
				values = append(values, v)
			case n == sampleValues:
				for len(b) > 0 {
					v, size := protowire.ConsumeVarint(b)
					values, b = append(values, v), b[max(size, 1):]
				}
			case n == sampleLabel:
				var key, value uint64
				fields(b, func(n protowire.Number, v uint64, _ []byte) {
					switch n {
					case labelKey:
						key = v
					case labelString:
						value = v
					}
				})
				if names[key] == partLabel {
					part = names[value]
				}
			}
		})
		parts[part] += time.Duration(values[cpuValue])
	}
	return parts, nil
}

// fields calls the given function for each field of a protobuf message, with the field's varint
// value or its bytes.
func fields(message []byte, do func(n protowire.Number, v uint64, b []byte)) {
	for len(message) > 0 {
		n, kind, size := protowire.ConsumeTag(message)
		if size < 0 {
			return
		}
		message = message[size:]
		switch kind {
		case protowire.VarintType:
			v, size := protowire.ConsumeVarint(message)
			do(n, v, nil)
			message = message[max(size, 1):]
		case protowire.BytesType:
			b, size := protowire.ConsumeBytes(message)
			do(n, 0, b)
			message = message[max(size, 1):]
		default:
			message = message[max(protowire.ConsumeFieldValue(n, kind, message), 1):]
		}
	}
}
