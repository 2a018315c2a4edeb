package machine

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

// specFlags holds the machine spec flags that `argon machine set` shares with the commands that
// create machines.
type specFlags struct {
	cpus                   uint32
	networks               uint8
	memory                 cliflag.WholeSize
	acceleration, firmware string
	stopTimeout            time.Duration
	cap                    workload.CPUCap
	weight                 uint32
	iops                   uint64
	diskRate, networkRate  cliflag.ByteSize
	onFailure              string
	checkpointInterval     time.Duration
	kept                   uint32
	pin, mayMove           bool
	priority               string
	antiAffinity, affinity string
	model                  modelFlags
	platform               platformFlags
	scheduling             schedulingFlags
	maxCPUs                uint32
	maxMemory              cliflag.WholeSize
	bootURL                string
}

// defaultSpec returns the flag defaults for a new machine. Flags that the user does not set are not
// sent, and the server applies these same defaults.
func defaultSpec() specFlags {
	return specFlags{
		cpus: 1, networks: 1, memory: cliflag.MemorySize(512 << 20), acceleration: "auto", firmware: "bios",
		stopTimeout: time.Minute, kept: 6, priority: workload.DefaultPriority,
	}
}

// add registers the flags, with the values in s as their defaults.
func (s *specFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.Uint32Var(&s.cpus, "cpus", s.cpus, "number of vCPUs")
	f.Var(&s.memory, "memory", "memory size, such as 1GiB; a plain number means MiB")
	f.StringVar(&s.acceleration, "acceleration", s.acceleration, "CPU acceleration: auto, kvm or tcg")
	f.StringVar(&s.firmware, "firmware", s.firmware, "firmware: bios or uefi")
	f.Uint8Var(&s.networks, "networks", s.networks, "number of NICs with QEMU's user-mode NAT, if --network is not given")
	f.DurationVar(&s.stopTimeout, "stop-timeout", s.stopTimeout, "time for the guest to shut down before it is powered off")
	f.Var(&s.cap, "cpu-cap", "CPU limit as a percentage of one CPU, such as 50% or 150%; 0 means no limit")
	f.Uint32Var(&s.weight, "cpu-weight", 0, "CPU weight relative to other machines under contention, 1 to 10000 (default 100)")
	f.Uint64Var(&s.iops, "disk-iops", 0, "IOPS limit for all disks combined; 0 means no limit")
	f.Var(&s.diskRate, "disk-rate", "throughput limit for all disks combined, in bytes per second, such as 50MiB; 0 means no limit")
	f.Var(&s.networkRate, "network-rate",
		"bandwidth limit in bytes per second for each direction; "+
			"applies to each NIC, and to all published ports combined; 0 means no limit")
	f.StringVar(&s.onFailure, "on-failure", "",
		"failover `POLICY` when the machine's server is lost: restart, resume from the last checkpoint, "+
			"continue on a standby without a reboot (preview), "+
			"or stay on that server (a new machine defaults to restart, or to stay with a local volume)")
	f.DurationVar(&s.checkpointInterval, "checkpoint-interval", s.checkpointInterval,
		"interval between automatic checkpoints; 0 disables them")
	f.Uint32Var(&s.kept, "keep", s.kept, "number of automatic checkpoints to keep")
	f.BoolVar(&s.pin, "pin", false, "exclude this machine from automatic rebalancing")
	f.BoolVar(&s.mayMove, "may-move", false,
		"allow rebalancing to live-migrate this machine, even if the cluster's --balance mode does not move workloads")
	f.StringVar(&s.priority, "priority", s.priority, "scheduling priority when capacity is short: low, ordinary, high or highest")
	f.StringVar(&s.antiAffinity, "anti-affinity", "", "run machines with the same `GROUP` on different servers where possible")
	f.StringVar(&s.affinity, "affinity", "", "run machines with the same `GROUP` on the same server if it has the capacity")
	s.maxMemory = cliflag.MemorySize(0)
	f.Uint32Var(&s.maxCPUs, "max-cpus", 0, "maximum number of vCPUs that hot-plug can give the running machine")
	f.Var(&s.maxMemory, "max-memory", "maximum memory size that hot-plug can give the running machine")
	f.StringVar(&s.bootURL, "boot-url", "", "`URL` of the network boot (PXE) file that Argon offers by DHCP")
	s.model.add(cmd)
	s.platform.add(cmd)
	s.scheduling.add(cmd)
	cmd.MarkFlagsMutuallyExclusive("pin", "may-move")
	completion.Words(cmd, "priority", "low", workload.DefaultPriority, "high", "highest")
	completion.Words(cmd, "firmware", "bios", "uefi")
	completion.Words(cmd, "acceleration", "auto", "kvm", "tcg")
	completion.Words(cmd, "on-failure", "restart", "resume", "continue", "stay")
}

// specField pairs a flag with the MachineSpec field that the flag sets. The field is identified by
// its field mask path.
type specField struct {
	flag, path string
	put        func(*argonv1.MachineSpec) error
}

// put adapts a setter that cannot fail for use in a specField.
func put(to func(*argonv1.MachineSpec)) func(*argonv1.MachineSpec) error {
	return func(m *argonv1.MachineSpec) error { to(m); return nil }
}

func (s *specFlags) fields() []specField {
	return slices.Concat(s.model.fields(), s.platform.fields(), s.scheduling.fields(), []specField{
		{"cpus", "cpus", put(func(m *argonv1.MachineSpec) { m.Cpus = s.cpus })},
		{"memory", "memory_bytes", put(func(m *argonv1.MachineSpec) { m.MemoryBytes = s.memory.Bytes })},
		{"max-cpus", "max_cpus", put(func(m *argonv1.MachineSpec) { m.MaxCpus = s.maxCPUs })},
		{"max-memory", "max_memory_bytes", put(func(m *argonv1.MachineSpec) { m.MaxMemoryBytes = s.maxMemory.Bytes })},
		{"boot-url", "boot_url", put(func(m *argonv1.MachineSpec) { m.BootUrl = s.bootURL })},
		{"acceleration", "acceleration", func(m *argonv1.MachineSpec) (err error) {
			m.Acceleration, err = cliflag.ParseEnum[argonv1.Acceleration](strings.TrimSuffix(s.acceleration, "auto"), "auto, kvm or tcg")
			return err
		}},
		{"firmware", "firmware", func(m *argonv1.MachineSpec) (err error) {
			m.Firmware, err = cliflag.ParseEnum[argonv1.Firmware](s.firmware, "bios or uefi")
			return err
		}},
		{"networks", "networks", func(m *argonv1.MachineSpec) error {
			if s.networks == 0 {
				return errors.New("a machine needs at least one NIC")
			}
			for range s.networks {
				m.Networks = append(m.Networks, &argonv1.NetworkInterface{})
			}
			return nil
		}},
		{"stop-timeout", "stop_timeout", func(m *argonv1.MachineSpec) (err error) {
			m.StopTimeout, err = cliflag.WholeSeconds(s.stopTimeout)
			return err
		}},
		{"cpu-cap", "limits.cpu_percent", put(func(m *argonv1.MachineSpec) { m.Limits.CpuPercent = uint32(s.cap) })},
		{"cpu-weight", "limits.cpu_weight", put(func(m *argonv1.MachineSpec) { m.Limits.CpuWeight = s.weight })},
		{"disk-iops", "limits.disk_iops", put(func(m *argonv1.MachineSpec) { m.Limits.DiskIops = s.iops })},
		{
			"disk-rate", "limits.disk_bytes_per_second",
			put(func(m *argonv1.MachineSpec) { m.Limits.DiskBytesPerSecond = uint64(s.diskRate) }),
		},
		{
			"network-rate", "limits.network_bytes_per_second",
			put(func(m *argonv1.MachineSpec) { m.Limits.NetworkBytesPerSecond = uint64(s.networkRate) }),
		},
		{"on-failure", "on_failure", func(m *argonv1.MachineSpec) (err error) {
			m.OnFailure, err = cliflag.ParseEnum[argonv1.FailoverPolicy](s.onFailure, "restart, resume, continue or stay")
			return err
		}},
		{"checkpoint-interval", "checkpoint_interval", func(m *argonv1.MachineSpec) (err error) {
			if s.checkpointInterval != 0 {
				m.CheckpointInterval, err = cliflag.WholeSeconds(s.checkpointInterval)
			}
			return err
		}},
		{"pin", "rebalance", put(func(m *argonv1.MachineSpec) {
			m.Rebalance = workload.RebalancePolicyIf(s.pin, argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER)
		})},
		{"may-move", "rebalance", put(func(m *argonv1.MachineSpec) {
			m.Rebalance = workload.RebalancePolicyIf(s.mayMove, argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS)
		})},
		{"priority", "priority", func(m *argonv1.MachineSpec) (err error) {
			m.Priority, err = workload.ParsePriority(s.priority)
			return err
		}},
		{"anti-affinity", "anti_affinity", put(func(m *argonv1.MachineSpec) { m.AntiAffinity = s.antiAffinity })},
		{"affinity", "affinity", put(func(m *argonv1.MachineSpec) { m.Affinity = s.affinity })},
		{"keep", "checkpoints_kept", put(func(m *argonv1.MachineSpec) { m.CheckpointsKept = s.kept })},
	})
}

// read returns a MachineSpec that holds the values of the flags that the user gave. It also returns
// a field mask that lists the fields that were set.
func (s *specFlags) read(cmd *cobra.Command) (*argonv1.MachineSpec, *fieldmaskpb.FieldMask, error) {
	spec, given := &argonv1.MachineSpec{Limits: &argonv1.Limits{}, Model: &argonv1.Model{}}, &fieldmaskpb.FieldMask{}
	for _, f := range s.fields() {
		flag := cmd.Flags().Lookup(f.flag)
		if !flag.Changed {
			continue
		}
		if err := f.put(spec); err != nil {
			return nil, nil, command.Usagef(cmd, "--%s %s: %v", f.flag, flag.Value, err)
		}
		given.Paths = append(given.Paths, f.path)
	}
	return spec, given, nil
}

// formatLimits describes a machine's limits.
func formatLimits(s *argonv1.Limits) string {
	var words []string
	for _, w := range []struct {
		has  bool
		text string
	}{
		{s.GetCpuPercent() > 0, fmt.Sprintf("CPU %d%%", s.GetCpuPercent())},
		{s.GetCpuWeight() > 0, fmt.Sprintf("CPU weight %d", s.GetCpuWeight())},
		{s.GetDiskIops() > 0, fmt.Sprintf("disk %d IOPS", s.GetDiskIops())},
		{s.GetDiskBytesPerSecond() > 0, fmt.Sprintf("disk %s/s", output.Bytes(s.GetDiskBytesPerSecond()))},
		{s.GetNetworkBytesPerSecond() > 0, fmt.Sprintf("network %s/s each way", output.Bytes(s.GetNetworkBytesPerSecond()))},
	} {
		if w.has {
			words = append(words, w.text)
		}
	}
	return strings.Join(words, ", ")
}
