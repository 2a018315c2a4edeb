// Command counter is the workload of the tiny test guest (see ../tiny.sh). It
// counts on a block device, and publishes each number only after fsync has
// returned, so that a test can check whether an acknowledged write was lost.
//
//	counter DEVICE
//	counter tally DEVICE   (see tally.go)
//
// Package internal/cli/devcluster/counter parses the published report. This is a
// program instead of a shell loop because starting processes is so slow under
// emulation that a loop costs each guest almost half a core.
package main

import (
	"bytes"
	"fmt"
	"log"
	"os"
	"time"
)

const (
	interval = 60 * time.Millisecond
	// The device has two slots of one sector, in different pages. They are
	// written alternately, so that a torn write leaves the other slot intact.
	slotSize, slotStride = 512, 4096
	// reportFile is served by the guest's HTTP server.
	reportFile = "/www/index.html"
)

func main() {
	if len(os.Args) == 3 && os.Args[1] == "tally" {
		log.Fatal(tally(os.Args[2]))
	}
	if len(os.Args) != 2 {
		log.Fatal("usage: counter [tally] DEVICE")
	}
	log.Fatal(run(os.Args[1]))
}

// run counts until an operation fails.
func run(device string) error {
	bootID, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return err
	}
	disk, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	found := max(load(disk, 0), load(disk, 1))
	fmt.Println("boot, counter was", found)

	var last time.Time
	var stall time.Duration // the longest time between two counts
	for n := found + 1; ; n++ {
		if err := store(disk, n); err != nil {
			return fmt.Errorf("DISK ERROR at %d: %w", n, err)
		}
		now := time.Now()
		if !last.IsZero() {
			stall = max(stall, now.Sub(last))
		}
		report := fmt.Appendf(nil, "count %d\nfound %d\nboot %s\ntime %d\nstall %d\n",
			n, found, bytes.TrimSpace(bootID), now.Unix(), stall.Milliseconds())
		if err := publish(report); err != nil {
			return err
		}
		if now.Unix() != last.Unix() {
			fmt.Println("count", n)
		}
		last = now
		time.Sleep(interval)
	}
}

// load returns the counter value in a slot, or 0 if the slot is empty or was only partly written. A
// slot stores its value twice, so that a partial write can be detected.
func load(disk *os.File, slot int64) int64 {
	sector := make([]byte, slotSize)
	if _, err := disk.ReadAt(sector, slot*slotStride); err != nil {
		return 0
	}
	var a, b int64
	if _, err := fmt.Sscan(string(sector), &a, &b); err != nil || a != b {
		return 0
	}
	return a
}

// store writes n to its slot and waits until the write is durable.
func store(disk *os.File, n int64) error {
	sector := fmt.Appendf(nil, "%-*s\n", slotSize-1, fmt.Sprint(n, n))
	if _, err := disk.WriteAt(sector, n%2*slotStride); err != nil {
		return err
	}
	return disk.Sync()
}

// publish replaces the report atomically.
func publish(report []byte) error {
	const temporary = reportFile + ".new"
	if err := os.WriteFile(temporary, report, 0o644); err != nil {
		return err
	}
	return os.Rename(temporary, reportFile)
}
