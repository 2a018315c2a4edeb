package app

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
)

// parseHost parses NAME=IP or NAME:IP. An IPv6 address may be in brackets.
func parseHost(text string) (*argonv1.HostEntry, error) {
	i := strings.IndexAny(text, "=:")
	if i < 0 {
		return nil, errors.New("want NAME=IP")
	}
	return &argonv1.HostEntry{Name: text[:i], Address: strings.Trim(text[i+1:], "[]")}, nil
}

func formatHost(h *argonv1.HostEntry) string { return h.GetName() + "=" + h.GetAddress() }

// parseUlimit parses NAME=SOFT[:HARD].
func parseUlimit(text string) (*argonv1.Ulimit, error) {
	name, limits, _ := strings.Cut(text, "=")
	softText, hardText, _ := strings.Cut(limits, ":")
	soft, errSoft := strconv.ParseInt(softText, 10, 64)
	hard, errHard := strconv.ParseInt(cmp.Or(hardText, softText), 10, 64)
	if errSoft != nil || errHard != nil {
		return nil, errors.New("want NAME=SOFT[:HARD], with -1 for unlimited")
	}
	return &argonv1.Ulimit{Name: name, Soft: soft, Hard: hard}, nil
}

func formatUlimit(l *argonv1.Ulimit) string {
	return fmt.Sprintf("%s=%d:%d", l.GetName(), l.GetSoft(), l.GetHard())
}

// parseDevice parses HOST_PATH[:PATH][:PERMISSIONS].
func parseDevice(text string) (*argonv1.ContainerDevice, error) {
	parts := strings.Split(text, ":")
	d := &argonv1.ContainerDevice{HostPath: parts[0]}
	if parts = parts[1:]; len(parts) > 0 && strings.HasPrefix(parts[0], "/") {
		d.Path, parts = parts[0], parts[1:]
	}
	permissions := cmp.Or(strings.Join(parts, ":"), "rw")
	if strings.Trim(permissions, "rwm") != "" || !strings.Contains(permissions, "r") {
		return nil, errors.New("want HOST_PATH[:PATH][:r|rw]")
	}
	d.ReadOnly = !strings.Contains(permissions, "w")
	return d, nil
}

func formatDevice(d *argonv1.ContainerDevice) string {
	text := d.GetHostPath()
	if d.GetPath() != "" {
		text += ":" + d.GetPath()
	}
	if d.GetReadOnly() {
		text += ":r"
	}
	return text
}

func formatTmpfs(t *argonv1.TmpfsMount) string {
	var options []string
	add := func(set bool, option string) {
		if set {
			options = append(options, option)
		}
	}
	add(t.GetSizeBytes() != 0, "size="+formatSize(t.GetSizeBytes()))
	add(t.GetMode() != "", "mode="+t.GetMode())
	add(t.GetUid() != 0, fmt.Sprint("uid=", t.GetUid()))
	add(t.GetGid() != 0, fmt.Sprint("gid=", t.GetGid()))
	add(t.GetExec(), "exec")
	add(t.GetReadOnly(), "ro")
	if len(options) == 0 {
		return t.GetPath()
	}
	return t.GetPath() + ":" + strings.Join(options, ",")
}

// formatSize returns a size as one word, or "" for zero.
func formatSize(bytes uint64) string {
	return (*cliflag.ByteSize)(&bytes).String()
}
