package stores

import (
	"fmt"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
)

func TestRemovalWaitsForVolumes(t *testing.T) {
	for _, removing := range []bool{false, true} {
		for _, force := range []bool{false, true} {
			st := catalog.NewState()
			st.Volumes.Put("V", &catalogv1.Volume{Meta: &argonv1.Meta{Id: "V", Name: "db"}, StoreName: "big", Removing: removing})
			err := checkRemovable(st, &catalogv1.Store{Meta: &argonv1.Meta{Name: "big"}}, force)
			if allowed := removing && force; (err == nil) != allowed {
				t.Errorf("removing %t, force %t: got %v", removing, force, err)
			}
		}
	}
}

func TestConnectionCannotInjectOptions(t *testing.T) {
	for want, c := range map[string]*argonv1.CephConnection{
		"<nil>":            {Monitors: deploy.MonHost("2001:db8::1", "192.0.2.1"), User: "argon", Pool: "rbd"},
		"invalid monitors": {Monitors: "a\nlog_file = /etc/passwd", User: "argon", Pool: "rbd"},
		"invalid user":     {Monitors: "a", User: "--help", Pool: "rbd"},
		"invalid pool":     {Monitors: "a", User: "argon", Pool: "rbd:conf=x"},
	} {
		if got := fmt.Sprint(checkConnection(catalog.NewState(), c, deploy.NewKey())); !strings.HasPrefix(got, want) {
			t.Errorf("%v: got %s, want %s", c, got, want)
		}
	}
}
