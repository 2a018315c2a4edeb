package image

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
)

// measure validates a disk image and determines its virtual size. If the image would make QEMU open
// other files on this server, it is rejected before QEMU sees it.
func (s *Store) measure(ctx context.Context, g *Received, d *disk) error {
	if d.empty {
		return checkSize(uint64(d.virtual))
	}
	content := io.NewSectionReader(g.file, d.off, d.size)
	virtual, err := inspect(content, d, g.trusted)
	if err != nil {
		return err
	}
	if d.format == Raw {
		d.virtual = d.size
		return nil
	}
	if err := s.checkCapacity(int64(virtual)); err != nil { // virtual is 0 if the size is not known yet
		return err
	}
	if out, err := s.run(ctx, g.input(*d), "check", "-q", "--image-opts"); err != nil && !onlyLeaks(err) {
		return explainTool(fmt.Sprintf("the %s file is damaged or truncated", d.format), out, err)
	}
	if d.virtual, err = s.virtualSize(ctx, g, *d); err != nil {
		return err
	}
	if err := checkSize(uint64(d.virtual)); err != nil {
		return err
	}
	if err := s.checkCapacity(d.virtual); err != nil {
		return err
	}
	return s.checkDataFits(ctx, g, *d)
}

// checkDataFits returns an error if the disk's data does not fit on this server. It estimates the
// size as if the disk were converted to qcow2, because that estimate counts only non-zero data. An
// estimate for the raw format would include holes.
func (s *Store) checkDataFits(ctx context.Context, g *Received, d disk) error {
	out, err := s.run(ctx, g.input(d), "measure", "--output=json", "--image-opts", "-O", "qcow2")
	if err != nil {
		return explainTool(fmt.Sprintf("the %s file is damaged or truncated", d.format), out, err)
	}
	var m struct {
		Required int64 `json:"required"`
	}
	if err := json.Unmarshal(out, &m); err != nil {
		return fmt.Errorf("get the image's virtual size: %w", err)
	}
	return s.checkFreeSpace(m.Required)
}

// inspect validates a disk's metadata and returns its virtual size, or 0 if only QEMU can determine
// it.
func inspect(content *io.SectionReader, d *disk, trusted bool) (uint64, error) {
	switch d.format {
	case Raw:
		return uint64(d.size), checkRaw(content, d.size, trusted)
	case QCOW2:
		head, err := readHead(content, d.size)
		if err != nil {
			return 0, err
		}
		h, err := parseQCOW2(head)
		if err != nil {
			return 0, err
		}
		return h.size, checkQCOW2Tables(content, d.size, h)
	case VHDX:
		return 0, CheckVHDX(content, d.size)
	case VMDK:
		return checkVMDK(content, d.size)
	case VDI:
		return checkVDI(content, d.size)
	}
	return 0, nil
}

// onlyLeaks reports whether qemu-img check exited with status 3, which indicates harmless leaked
// clusters.
func onlyLeaks(err error) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && exit.ExitCode() == 3
}

// virtualSize asks QEMU for a disk's size and verifies again that the disk is self-contained.
func (s *Store) virtualSize(ctx context.Context, g *Received, d disk) (int64, error) {
	out, err := s.run(ctx, g.input(d), "info", "--output=json", "--image-opts")
	if err != nil {
		return 0, explainTool(fmt.Sprintf("the %s file is damaged or truncated", d.format), out, err)
	}
	var info struct {
		Size      int64  `json:"virtual-size"`
		Format    string `json:"format"`
		Backing   string `json:"backing-filename"`
		Encrypted bool   `json:"encrypted"`
	}
	if err := json.Unmarshal(out, &info); err != nil {
		return 0, fmt.Errorf("get the image's virtual size: %w", err)
	}
	switch {
	case info.Backing != "":
		return 0, notImagef("the %s file needs a backing file: flatten it first with `qemu-img convert`", d.format)
	case info.Encrypted:
		return 0, notImagef("the %s file is encrypted: decrypt it first", d.format)
	case info.Format != string(d.format):
		return 0, fmt.Errorf("get the image's virtual size: format is %s, expected %s", info.Format, d.format)
	}
	return info.Size, nil
}

// convertTo writes a disk to a file or, if format is "nbd", to a zeroed volume.
func (s *Store) convertTo(ctx context.Context, g *Received, d disk, format string, to operand, progress func(Progress)) error {
	args := []string{"convert", "-p", "--image-opts", "-O", "raw", "-S", "4k"}
	if format == "nbd" {
		args = append(args, "-n", "--target-is-zero", "-t", "writeback")
	}
	return s.convert(ctx, args, g.input(d), to, d.virtual, progress)
}

func (s *Store) convert(ctx context.Context, args []string, from, to operand, size int64, progress func(Progress)) error {
	stderr, err := s.qemuImg(ctx, args, []operand{from, to}, func(percent float64) {
		progress(Progress{"converting", int64(float64(size) * percent / 100), size})
	})
	if err != nil && bytes.Contains(stderr, []byte("No space left")) {
		return s.noSpace()
	}
	return explainTool("convert disk", stderr, err)
}

// runWithProgress runs a command and reports the percentages on its standard output.
func runWithProgress(cmd *exec.Cmd, onPercent func(float64)) error {
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	lines := bufio.NewScanner(stdout)
	lines.Split(scanProgress)
	for lines.Scan() {
		if percent, ok := parsePercent(lines.Text()); ok {
			onPercent(percent)
		}
	}
	return cmd.Wait()
}

// run runs a qemu-img command that takes one disk, and returns its output.
func (s *Store) run(ctx context.Context, disk operand, args ...string) ([]byte, error) {
	return s.qemuImg(ctx, args, []operand{disk}, nil)
}

// maxToolOutput limits the captured output of qemu-img, in bytes. It prints a line for every
// defect, so its output can be larger than the file.
const maxToolOutput = 1 << 20

// limitedBuffer keeps the first maxToolOutput bytes written to it. It needs no lock, because the
// os/exec package writes from only one goroutine when stdout and stderr are the same writer.
type limitedBuffer struct{ data []byte }

// Write implements io.Writer.
func (w *limitedBuffer) Write(p []byte) (int, error) {
	w.data = append(w.data, p[:min(len(p), maxToolOutput-len(w.data))]...)
	return len(p), nil
}

func (s *Store) explainMissingTool(err error) error {
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("non-raw images require %s, which is not installed: install qemu-utils or use a raw image", s.tool)
	}
	return err
}

// explainTool condenses the output of a failed qemu-img to a one-line error. It strips the
// temporary file's name, which means nothing to the user.
func explainTool(what string, out []byte, err error) error {
	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		return err
	}
	line, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	line = strings.TrimPrefix(line, "qemu-img: ")
	if i := strings.LastIndex(line, "': "); i >= 0 {
		line = line[i+3:]
	}
	if line == "" {
		line = err.Error()
	}
	return notImagef("%s: %s", what, line)
}

// scanProgress is a bufio.SplitFunc that splits progress output at carriage returns.
func scanProgress(data []byte, atEOF bool) (int, []byte, error) {
	if i := bytes.IndexAny(data, "\r\n"); i >= 0 {
		return i + 1, data[:i], nil
	}
	if atEOF && len(data) > 0 {
		return len(data), data, nil
	}
	return 0, nil, nil
}

// parsePercent parses a progress line such as "    (12.34/100%)".
func parsePercent(line string) (float64, bool) {
	number, _, ok := strings.Cut(strings.TrimPrefix(strings.TrimSpace(line), "("), "/")
	if !ok {
		return 0, false
	}
	p, err := strconv.ParseFloat(number, 64)
	return p, err == nil && p >= 0 && p <= 100
}
