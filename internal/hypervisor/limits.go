package hypervisor

// Limits caps a guest's use of its server's resources. A zero value means unlimited, or the default
// weight.
type Limits struct {
	// CPUPercent is the quota for all vCPUs together, as a percentage of one CPU.
	CPUPercent uint32
	// CPUWeight is the weight relative to other guests, from 1 to 10000. The default is 100.
	CPUWeight uint32
	// DiskIOPS and DiskBytesPerSecond apply to all disks together.
	DiskIOPS           uint64
	DiskBytesPerSecond uint64
}

// TranslationBytes limits the size of the emulator's cache of translated guest code, for guests
// that run without KVM.
const TranslationBytes = 128 << 20

// Overhead returns a conservative estimate of the memory, in bytes, that running a guest needs in
// addition to the guest's own memory. The server reserves this amount. It kills a guest whose
// process exceeds the estimate.
func Overhead(cpus int, memory int64, a Acceleration) int64 {
	const (
		process   = 96 << 20
		processor = 8 << 20
		// Page tables and in-flight disk I/O are estimated at 1/perMemory of the guest's memory.
		perMemory = 64
	)
	n := int64(process) + int64(cpus)*processor + memory/perMemory
	if a != KVM {
		n += TranslationBytes
	}
	return n
}
