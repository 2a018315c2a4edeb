package harness

import (
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
)

func TestMakeSerializesBuilds(t *testing.T) {
	output := filepath.Join(t.TempDir(), "build", "kernel")
	// This script mimics the guest build scripts. Its mkdir command fails if another build is in
	// progress.
	const script = `[ -e "$0" ] || { mkdir "$0.new" && sleep 0.2 && mv "$0.new" "$0"; }`
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			if err := Make(output, exec.Command("sh", "-c", script, output)); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}
