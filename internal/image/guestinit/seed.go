package guestinit

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
	"sigs.k8s.io/yaml"

	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

// seed is the machine's configuration from the cloud-init seed disk (image/seed).
type seed struct {
	name   string
	config initconfig.Config
}

// readSeed reads the seed disk. It returns an empty seed if there is none.
func readSeed() (s seed, err error) {
	disks, err := filepath.Glob("/sys/class/block/*/serial")
	if err != nil {
		return s, err
	}
	for _, path := range disks {
		if serial, err := os.ReadFile(path); err != nil || strings.TrimSpace(string(serial)) != "seed" {
			continue
		}
		if err := s.read("/dev/" + filepath.Base(filepath.Dir(path))); err != nil {
			return s, fmt.Errorf("read cloud-init seed: %w", err)
		}
	}
	return s, nil
}

func (s *seed) read(device string) error {
	const at = "/seed"
	if err := os.MkdirAll(at, 0o700); err != nil {
		return err
	}
	if err := unix.Mount(device, at, "iso9660", unix.MS_RDONLY, ""); err != nil {
		return err
	}
	defer func() { _ = unix.Unmount(at, 0) }()
	data, err := os.ReadFile(at + "/meta-data")
	if err != nil {
		return err
	}
	var meta struct {
		Name string `json:"local-hostname"`
	}
	if err := yaml.Unmarshal(data, &meta); err != nil {
		return err
	}
	s.name = meta.Name
	if data, err = os.ReadFile(at + "/user-data"); err == nil {
		s.config, err = initconfig.FromUserData(data)
	}
	return err
}

// setHostname sets the host name and writes /etc/hostname and /etc/hosts.
func (s seed) setHostname() error {
	if s.name == "" {
		return nil
	}
	if err := unix.Sethostname([]byte(s.name)); err != nil {
		return fmt.Errorf("set hostname: %w", err)
	}
	if err := writeFile("/etc/hostname", s.name+"\n"); err != nil {
		return err
	}
	return writeFile("/etc/hosts", fmt.Sprintf("127.0.0.1 localhost\n::1 localhost\n127.0.1.1 %s\n", s.name))
}

// writeFile replaces the file at path. If path is a symlink, writeFile replaces the link instead of
// following it. The link's target may not exist, because some targets are created only by the
// image's own init system.
func writeFile(path, text string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(path+".new", []byte(text), 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
