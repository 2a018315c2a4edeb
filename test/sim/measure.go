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

// partLabel tells in a CPU profile whose work something is. Goroutines have the labels of who began
// them.
const partLabel = "part"

// as does something, and whatever it begins, as a part of the simulation.
func as(ctx context.Context, part string, do func()) {
	pprof.Do(ctx, pprof.Labels(partLabel, part), func(context.Context) { do() })
}

const (
	votersPart  = "voters"
	relaysPart  = "relays"
	serversPart = "servers"
)

// Load is what a cluster costs while it runs.
type Load struct {
	// Voters is what etcd and the leader take, with telling the others where no Relays do. Servers is what
	// the made-up ones do with their clients, and Rest Go's scheduler and collector, for all; in cores.
	Voters, Relays, Servers, Rest float64
	// Process is all of it by the kernel's account.
	Process float64
	// Writes are those to the catalog, in a second; Keys are how many keys each kind of them changed,
	// by what the keys have in common.
	Writes float64
	Keys   map[string]float64
	// Profile is what the cores were counted by, for go tool pprof.
	Profile []byte
}

// Measure looks on for so long.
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

// MeasureLeases is Measure while servers write nothing, and only renew their leases.
func (w *World) MeasureLeases(ctx context.Context, d time.Duration) (Load, error) {
	w.quiet.Store(true)
	defer w.quiet.Store(false)
	return w.Measure(ctx, d)
}

// Peers counts the other servers that a server sends to, for the one of fifty with the most: for the volumes that
// it holds, and by what it makes of its networks.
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
				if m.At.IsValid() {
					tunnels[m.At] = true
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
		return 0, fmt.Errorf("ask for the catalog's revision: %w", err)
	}
	return res.Header.Revision, nil
}

// changedKeys counts changes after one revision up to another, by the directory that their keys are in.
// etcd tells them afterwards, so that counting is no part of what is counted.
func (w *World) changedKeys(ctx context.Context, after, until int64) (map[string]int, error) {
	kinds := map[string]int{}
	if after == until {
		return kinds, nil
	}
	ctx, enough := context.WithCancel(ctx)
	defer enough()
	for some := range w.anyVoter().member.Client().Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(after+1)) {
		if err := some.Err(); err != nil {
			return nil, fmt.Errorf("read again what was written: %w", err)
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
	return nil, fmt.Errorf("read again what was written: %w", ctx.Err())
}

// CatalogSize is how much the catalog takes in etcd, in bytes.
func (w *World) CatalogSize(ctx context.Context) (int64, error) {
	load, err := w.anyVoter().member.Maintenance.CatalogLoad(ctx)
	return int64(load.GetUsedBytes()), err
}

// cpuTime is what this process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // it fails for wrong arguments only
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// VoterHeap ends all that is made up, and says how much memory is still in use for each voter, in
// bytes, and how long Go's collector takes to go through that. Only Close may follow.
func (w *World) VoterHeap() (heap int64, collection time.Duration) {
	w.endServers()
	runtime.GC()
	began := time.Now()
	runtime.GC()
	took := time.Since(began)
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc+m.StackInuse) / int64(len(w.voters)), took / time.Duration(len(w.voters))
}

// The fields that matter of a profile (profile.proto of github.com/google/pprof).
const (
	profileSample, profileStrings       = 2, 6
	sampleValues, sampleLabel           = 2, 3
	labelKey, labelString               = 1, 2
	cpuValue                      uint8 = 1 // after the count of samples
)

// cpuByPart sums a profile up by partLabel; "" is what has none.
func cpuByPart(r io.Reader) (map[string]time.Duration, error) {
	unzipped, err := gzip.NewReader(r)
	if err != nil {
		return nil, fmt.Errorf("read a profile: %w", err)
	}
	profile, err := io.ReadAll(unzipped)
	if err != nil {
		return nil, fmt.Errorf("read a profile: %w", err)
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

// fields calls do with each field of a message: with its number, or with its bytes.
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
