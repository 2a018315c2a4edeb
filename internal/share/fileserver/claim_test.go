package fileserver

import (
	"os"
	"path/filepath"
	"testing"
)

func TestPlantedLinksAreNotFollowed(t *testing.T) {
	for name, tc := range map[string]struct {
		link       func(target, name string) error
		at, target string
	}{
		"staged export":      {os.Symlink, "export.new", "."},
		"recovery directory": {os.Symlink, "recovery", "."},
		"records":            {os.Symlink, "recovery/records", "victim"},
		"reserve":            {os.Symlink, "recovery/reserve", "victim"},
		"hard link":          {os.Link, "recovery/records", "victim"},
	} {
		t.Run(name, func(t *testing.T) {
			volume, outside := t.TempDir(), t.TempDir()
			victim, planted := filepath.Join(outside, "victim"), filepath.Join(volume, tc.at)
			must(t, os.Chmod(outside, 0o750))
			must(t, os.WriteFile(victim, []byte("intact"), 0o600))
			must(t, os.MkdirAll(filepath.Dir(planted), 0o700))
			must(t, tc.link(filepath.Join(outside, tc.target), planted))

			must(t, prepareVolume(volume))
			saved, err := recovery{dir: filepath.Join(volume, recoveryDir)}.open()
			must(t, err)
			defer saved.close()
			must(t, saved.save([]string{"record"}))

			info, err := os.Stat(outside)
			must(t, err)
			entries, _ := os.ReadDir(outside)
			data, _ := os.ReadFile(victim)
			if info.Mode().Perm() != 0o750 || len(entries) != 1 || string(data) != "intact" {
				t.Errorf("outside the volume: mode %v, entries %v, content %.20q", info.Mode(), entries, data)
			}
		})
	}
}
