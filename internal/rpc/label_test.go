package rpc

import (
	"fmt"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// A server's labels can be changed even while it is down.
func TestServerLabels(t *testing.T) {
	w := newFixture(t)
	w.must(w.store.Servers.Create(t.Context(), &argonv1.Server{Meta: &argonv1.Meta{Id: "L", Name: "l"}, Roles: record.AllRoles()}))
	for _, c := range []struct {
		set    map[string]string
		remove []string
		want   string
	}{{map[string]string{"disk": "fast", "rack": "7"}, nil, "map[disk:fast rack:7]"}, {nil, []string{"rack"}, "map[disk:fast]"}} {
		res, err := call(t, w.servers.SetServer, &argonv1.SetServerRequest{Name: "l", Labels: c.set, RemoveLabels: c.remove})
		w.must(err)
		if got := fmt.Sprint(res.GetServer().GetServer().GetMeta().GetLabels()); got != c.want {
			t.Errorf("labels = %s, want %s", got, c.want)
		}
	}
}
