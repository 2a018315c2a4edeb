package nsenter

import (
	"os"
	"sync"
	"testing"
	"time"
)

func TestNewNetworkIsInvisibleToTheProcess(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("network namespaces require root")
	}
	network := func(of string) string {
		id, _ := os.Readlink("/proc/" + of + "/ns/net")
		return id
	}
	original := network("self")
	var calls sync.WaitGroup
	for range 32 {
		calls.Go(func() {
			err := DoInNewNetwork(func() error {
				time.Sleep(10 * time.Millisecond) // The other calls then take all idle threads, including the main thread.
				if thread, process := network("thread-self"), network("self"); thread == original || process != original {
					t.Errorf("the thread is in %s, and the process has moved from %s to %s", thread, original, process)
				}
				return nil
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
}
