package burnin

import (
	"fmt"
	"io"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/burnin/probe"
	"github.com/argon-cluster/argon/internal/cli/output"
)

// report is the output of a burn-in. It names the servers and their hardware, but no other workloads.
type report struct {
	Version string     `json:"version"`
	Started time.Time  `json:"started"`
	Servers []hardware `json:"servers"`
	Results []result   `json:"results"`
	// Passed is set if the run was complete and no check failed.
	Passed bool `json:"passed"`
}

type hardware struct {
	Name         string `json:"name"`
	Version      string `json:"version"`
	CPU          string `json:"cpu"`
	CPUs         uint32 `json:"cpus"`
	MemoryBytes  uint64 `json:"memoryBytes"`
	Acceleration string `json:"acceleration"`
}

func describeServer(s *argonv1.Server) hardware {
	return hardware{
		Name: nameOf(s), Version: s.GetVersion(), CPU: s.GetCpuName(), CPUs: s.GetCapacity().GetCpus(),
		MemoryBytes: s.GetCapacity().GetMemoryBytes(), Acceleration: record.FormatEnum(s.GetAcceleration()),
	}
}

type outcome string

const (
	passed  outcome = "passed"
	failed  outcome = "failed"
	skipped outcome = "skipped"
)

// result is the result of one check.
type result struct {
	Server   string        `json:"server"`
	Check    string        `json:"check"`
	Outcome  outcome       `json:"outcome"`
	Duration time.Duration `json:"durationNanos"`
	Detail   string        `json:"detail"`
	probe.Measurement
}

func (r result) title() string { return strings.TrimSpace(r.Server + " " + r.Check) }

func (r report) count(o outcome) (n int) {
	for _, result := range r.Results {
		if result.Outcome == o {
			n++
		}
	}
	return n
}

func (r report) err() error {
	if n := r.count(failed); n > 0 {
		return fmt.Errorf("burn-in: %d of %d checks failed", n, len(r.Results))
	}
	return nil
}

func (r report) print(w io.Writer, f output.Format) error {
	if f != output.Table {
		return output.WriteData(w, f, r)
	}
	fmt.Fprintf(w, "Argon %s, burn-in of %s\n\n", r.Version, r.Started.UTC().Format(time.RFC3339))
	if err := output.WriteTable(output.NewSheet(w), r.Servers, serverColumns); err != nil {
		return err
	}
	fmt.Fprintln(w)
	if err := output.WriteTable(output.NewSheet(w), r.Results, resultColumns); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "\n%d passed, %d failed, %d skipped\n", r.count(passed), r.count(failed), r.count(skipped))
	return err
}

var serverColumns = []output.Column[hardware]{
	output.Text("server", func(h hardware) string { return h.Name }),
	output.Text("version", func(h hardware) string { return h.Version }),
	output.Text("acceleration", func(h hardware) string { return h.Acceleration }),
	output.Text("memory", func(h hardware) string { return output.Bytes(h.MemoryBytes) }),
	output.Text("cpus", func(h hardware) string { return fmt.Sprint(h.CPUs, " × ", h.CPU) }),
}

var resultColumns = []output.Column[result]{
	output.Text("server", func(r result) string { return r.Server }),
	output.Text("check", func(r result) string { return r.Check }),
	output.Text("result", func(r result) string { return string(r.Outcome) }),
	output.Text("time", func(r result) string { return fmt.Sprintf("%.1fs", r.Duration.Seconds()) }),
	output.Text("latency", func(r result) string { return milliseconds(r.Latency) }),
	output.Text("max latency", func(r result) string { return milliseconds(r.MaxLatency) }),
	output.Text("throughput", func(r result) string {
		if r.BytesPerSecond == 0 {
			return ""
		}
		return output.Bytes(r.BytesPerSecond) + "/s"
	}),
	output.Text("detail", func(r result) string { return r.Detail }),
}

func milliseconds(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return fmt.Sprintf("%.2fms", d.Seconds()*1000)
}
