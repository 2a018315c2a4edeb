package meter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/prometheus/procfs"
	"github.com/prometheus/procfs/blockdevice"

	"github.com/argon-cluster/argon/internal/cluster/history"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/network/hostnic"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Counters returns the counters of this server and of the running workloads that are assigned to
// it, by ID. With an error, it returns the counters that it could read.
func (w *Meter) Counters(ctx context.Context) (map[string]history.Counters, error) {
	devices, err := hostnic.ReadTraffic()
	if err != nil {
		return nil, err
	}
	all, st := map[string]history.Counters{}, w.state()
	server, serverErr := serverCounters(uplinkTraffic(devices, w.mainNIC()))
	if serverErr == nil {
		all[w.serverID] = server
	}
	used, err := w.readGuests(ctx)
	for id, u := range used {
		if m := st.Machines.Get(id); m.GetAssignment().GetServerId() == w.serverID {
			c := w.workloadCounters(id, u, devices)
			reported := min(w.guestMemory(m), m.GetAssignment().GetActiveHardware().GetMemoryBytes())
			c.MemoryBytes = cmp.Or(reported, c.HostMemoryBytes)
			all[id] = c
		}
	}
	return all, errors.Join(serverErr, err)
}

// workloadCounters combines the counters of a workload's cgroup, NICs and volumes.
func (w *Meter) workloadCounters(id string, u cgroup.Usage, devices map[string]hostnic.Traffic) history.Counters {
	c, spec := history.Counters{CPUSeconds: u.CPU.Seconds(), HostMemoryBytes: u.MemoryBytes}, w.state().Machines.Get(id).GetSpec()
	for _, nic := range spec.GetNetworks() {
		tap := devices[layout.TapName(id, nic.GetMac())]
		c.ReceivedBytes += tap.SentBytes // The directions are reversed on the host's side of the link.
		c.SentBytes += tap.ReceivedBytes
	}
	for _, volumeID := range spec.GetVolumeIds() {
		read, written := w.volumes.Transferred(volumeID)
		c.DiskReadBytes += read
		c.DiskWrittenBytes += written
	}
	return c
}

// serverCounters returns the counters of the whole host. It skips virtual devices such as bridges and
// logical volumes, whose I/O the physical devices count too.
func serverCounters(uplink hostnic.Traffic) (c history.Counters, err error) {
	if c.CPUSeconds, c.MemoryBytes, err = readCPUAndMemory(); err != nil {
		return c, fmt.Errorf("read CPU and memory usage: %w", err)
	}
	if c.DiskReadBytes, c.DiskWrittenBytes, err = readDisks(); err != nil {
		return c, fmt.Errorf("read disk statistics: %w", err)
	}
	c.ReceivedBytes, c.SentBytes = uplink.ReceivedBytes, uplink.SentBytes
	return c, nil
}

// uplinkTraffic returns the total traffic of the physical NICs. For a server that has none, such as
// in a network namespace, it returns the traffic of mainNIC.
func uplinkTraffic(devices map[string]hostnic.Traffic, mainNIC string) (total hostnic.Traffic) {
	for _, d := range devices {
		if d.Physical {
			total.ReceivedBytes += d.ReceivedBytes
			total.SentBytes += d.SentBytes
		}
	}
	return cmp.Or(total, devices[mainNIC])
}

func readCPUAndMemory() (busySeconds float64, usedBytes uint64, err error) {
	files, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, 0, err
	}
	stat, err := files.Stat()
	if err != nil {
		return 0, 0, err
	}
	memory, err := files.Meminfo()
	if err != nil {
		return 0, 0, err
	}
	if memory.MemTotalBytes == nil || memory.MemAvailableBytes == nil {
		return 0, 0, errors.New("/proc/meminfo lacks MemTotal or MemAvailable")
	}
	cpu := stat.CPUTotal
	busySeconds = cpu.User + cpu.Nice + cpu.System + cpu.IRQ + cpu.SoftIRQ // User and Nice include guest time.
	return busySeconds, *memory.MemTotalBytes - min(*memory.MemTotalBytes, *memory.MemAvailableBytes), nil
}

func readDisks() (readBytes, writtenBytes uint64, err error) {
	const sectorSize = 512 // The unit of /proc/diskstats does not depend on the device.
	files, err := blockdevice.NewDefaultFS()
	if err != nil {
		return 0, 0, err
	}
	stats, err := files.ProcDiskstats()
	for _, d := range stats {
		if d.ReadSectors+d.WriteSectors > 0 && isPhysicalDisk(d.DeviceName) {
			readBytes += d.ReadSectors * sectorSize
			writtenBytes += d.WriteSectors * sectorSize
		}
	}
	return readBytes, writtenBytes, err
}

func isPhysicalDisk(name string) bool {
	device, err := os.Readlink(filepath.Join("/sys/block", name)) // Partitions are not listed here.
	return err == nil && !strings.Contains(device, "/virtual/") && !strings.Contains(device, "/rbd/")
}
