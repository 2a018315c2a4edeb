package disks

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file queries the kernel, util-linux and smartctl about block devices.

func sysfsDir(device uint64) string {
	return fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(device), unix.Minor(device))
}

// hardware holds the details that let an operator locate a physical device. Unknown fields are
// empty.
type hardware struct{ device, model, serial, slot string }

// hardwareOf reads a device's sysfs directory. For a partition or a mapping, it reads that of the disk below.
func hardwareOf(dir string) hardware {
	if below, _ := filepath.Glob(filepath.Join(dir, "slaves", "*")); len(below) == 1 {
		return hardwareOf(below[0])
	}
	dir, _ = filepath.EvalSymlinks(dir)
	if _, err := os.Stat(filepath.Join(dir, "partition")); err == nil {
		dir = filepath.Dir(dir)
	}
	read := func(name string, skip int) string {
		b, _ := os.ReadFile(filepath.Join(dir, name))
		return strings.Join(strings.FieldsFunc(string(b[min(skip, len(b)):]), func(r rune) bool { return r <= ' ' || r > '~' }), " ")
	}
	h := hardware{device: "/dev/" + filepath.Base(dir), model: read("device/model", 0)}
	h.serial = cmp.Or(read("device/serial", 0), read("serial", 0), read("device/vpd_pg80", 4))
	if bays, _ := filepath.Glob(filepath.Join(dir, "device", "enclosure_device:*")); len(bays) > 0 {
		_, h.slot, _ = strings.Cut(filepath.Base(bays[0]), ":")
	} else if on, err := filepath.EvalSymlinks(filepath.Join(dir, "device")); err == nil {
		h.slot = cmp.Or(read("device/address", 0), filepath.Base(on))
	}
	return h
}

func (h hardware) String() string {
	text := h.device
	for _, part := range [][2]string{{", ", h.model}, {", serial ", h.serial}, {", slot ", h.slot}} {
		if part[1] != "" {
			text += part[0] + part[1]
		}
	}
	return text
}

// runTool runs a program and returns its output. The debian argument names the Debian package that
// provides the program. If the program fails, the error includes the first line of its stderr.
func runTool(ctx context.Context, debian, app string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, app, args...)
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if exit := new(exec.ExitError); errors.As(err, &exit) {
		line, _, _ := strings.Cut(string(exit.Stderr), "\n")
		return out, fmt.Errorf("%s: %s", app, cmp.Or(line, err.Error()))
	}
	if errors.Is(err, exec.ErrNotFound) {
		return nil, fmt.Errorf("%s not found: install %s", app, debian)
	}
	return out, err
}

// probeDevice returns a device's size in bytes. If Argon has formatted the device, probeDevice also
// returns the UUID of its file system. It fails if the device is in use or holds data that is not
// Argon's.
func probeDevice(ctx context.Context, path string) (size int64, argonID string, err error) {
	f, err := os.OpenFile(path, os.O_RDONLY|os.O_EXCL, 0)
	if errors.Is(err, unix.EBUSY) {
		return 0, "", errors.New("device is mounted or is part of a RAID array or LVM: see `lsblk`")
	}
	if err != nil {
		return 0, "", err
	}
	defer f.Close()
	var probe struct {
		Signatures []struct{ Type, Label, UUID string }
	}
	out, err := runTool(ctx, "util-linux", "wipefs", "--no-act", "--json", path)
	if err == nil && len(bytes.TrimSpace(out)) > 0 {
		err = json.Unmarshal(out, &probe)
	}
	if err != nil {
		return 0, "", fmt.Errorf("probe for file systems: %w", err)
	}
	var types []string
	for _, s := range probe.Signatures {
		if s.Type == "xfs" && s.Label == fileSystemLabel && uuid.Validate(s.UUID) == nil {
			argonID = s.UUID
		}
		types = append(types, s.Type)
	}
	if len(types) > 0 && argonID == "" {
		// The operator may have created this file system and stored replicas on it, so the error
		// never suggests erasing the device.
		return 0, "", fmt.Errorf("device contains %s, and Argon formats only empty devices: "+
			"if it holds Argon data, mount it and add the directory that contains \"volumes\"",
			strings.Join(slices.Compact(types), ", "))
	}
	size, err = f.Seek(0, io.SeekEnd)
	return size, argonID, err
}

// smartInterval is the interval between SMART checks.
const smartInterval = 10 * time.Minute

// watchSMART polls SMART until ctx is done. It reports nothing if smartctl is missing or does not
// support the device.
func (d *Disk) watchSMART(ctx context.Context) {
	for d.hardware.model != "" {
		// The exit status is a bit mask of findings, so ignore it.
		out, _ := runTool(ctx, "smartmontools", "smartctl", "--json", "--health", "--nocheck=standby", d.hardware.device)
		if smartFails(out) {
			d.mu.Lock()
			d.failing = "SMART predicts imminent failure"
			d.mu.Unlock()
		}
		if backoff.Sleep(ctx, smartInterval) != nil {
			return
		}
	}
}

func smartFails(report []byte) bool {
	var parsed struct {
		Status struct{ Passed *bool } `json:"smart_status"`
	}
	return json.Unmarshal(report, &parsed) == nil && parsed.Status.Passed != nil && !*parsed.Status.Passed
}
