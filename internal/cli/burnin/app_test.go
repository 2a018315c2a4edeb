package burnin

import (
	"fmt"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

func TestShareIsCheckedOnlyIfItsFileServerFits(t *testing.T) {
	server := func(alive bool, free uint64, has argonv1.Capability) *argonv1.ServerView {
		s := &argonv1.Server{
			Roles: record.AllRoles(), Architecture: host.Architecture(), Capacity: &argonv1.Resources{MemoryBytes: 16 << 30},
		}
		record.SetCapability(s, has, true)
		allocated := &argonv1.Resources{MemoryBytes: placement.AllocatableMemory(s) - free}
		return &argonv1.ServerView{Server: s, Alive: alive, Allocated: allocated}
	}
	client := server(true, 1<<30, record.CapNFSClient)
	for want, servers := range map[string][]*argonv1.ServerView{
		"<nil>":        {server(true, 1<<30, record.CapNFSServer), client},
		"free memory":  {server(true, fileServerMemory, record.CapNFSServer), client},
		"nfs-ganesha":  {server(false, 1<<30, record.CapNFSServer), client},
		"NFS 4 client": {server(true, 1<<30, record.CapNFSServer)},
	} {
		if got := fmt.Sprint(checkSharePossible(servers)); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
