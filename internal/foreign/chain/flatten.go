package chain

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Flatten makes an empty file the raw disk, with holes. Some small files lie beside it meanwhile.
func (d *Disk) Flatten(ctx context.Context, to *os.File) error {
	if d.vhd != nil {
		return cmp.Or(d.writeVHD(ctx, to), to.Truncate(d.vhd.size))
	}
	dir, err := os.MkdirTemp(filepath.Dir(to.Name()), "")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	top, err := d.node(ctx, dir)
	if err != nil {
		return err
	}
	if err := qemuImg(ctx, "convert", "-O", "raw", top.name(), to.Name()); err != nil {
		return fmt.Errorf("%s can't be put together: %w", d.Name(), err)
	}
	return nil
}

// node is a disk as QEMU is told it: with each driver and each file, so that it guesses and follows nothing.
type node map[string]any

func (n node) name() string {
	text, _ := json.Marshal(n) // of nothing but strings
	return "json:" + string(text)
}

func (d *Disk) node(ctx context.Context, dir string) (n node, err error) {
	file := node{"driver": "file", "filename": d.Path}
	if about, err := os.Stat(d.Path); err == nil && about.Mode()&os.ModeDevice != 0 {
		file["driver"] = "host_device"
	}
	n = node{"driver": d.driver, "file": file, "backing": nil}
	switch d.driver {
	case "vmdk":
		file["filename"], err = d.described(dir)
	case "qcow2": // what is cut off would be read as zeros
		if err = qemuImg(ctx, "check", "-q", n.name()); err != nil {
			err = fmt.Errorf("%s can't be read: %w", d.Name(), err)
		}
	}
	if err == nil && d.parent != nil {
		n["backing"], err = d.parent.node(ctx, dir)
	}
	return n, err
}

func qemuImg(ctx context.Context, args ...string) error {
	const onlyLeaks = 3 // of check: clusters are unused but not free
	_, err := exec.CommandContext(ctx, "qemu-img", args...).Output()
	var exit *exec.ExitError
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return errors.New("that needs qemu-img: install qemu-utils")
	case ctx.Err() != nil || !errors.As(err, &exit):
		return cmp.Or(ctx.Err(), err)
	case exit.ExitCode() == onlyLeaks:
		return nil
	}
	line, _, _ := strings.Cut(string(exit.Stderr), "\n")
	if _, why, ok := strings.Cut(line, "}': "); ok {
		line = why
	}
	return errors.New(cmp.Or(line, err.Error()))
}
