package trace

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestTraceApp(t *testing.T) {
	st := resourcetest.NewState("a")
	st.Apps.Put("G", &catalogv1.App{Meta: &argonv1.Meta{Id: "G", Name: "api"}})
	for i, name := range []string{"api-1", "api-2"} {
		st.Machines.Put(name, &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: name, Name: name}, Kind: record.KindContainer, InstanceOf: &argonv1.InstanceOf{AppId: "G", Number: uint32(i + 1)},
		})
	}
	st = st.Relink()
	to, ok := Find(st, "api")
	if !ok {
		t.Fatal("app not found")
	}
	if got, want := Of(st, Query{From: to.Machine, To: to}).Stopped, "instance api-1 is not running"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
