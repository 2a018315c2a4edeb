package apiview

import (
	"fmt"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestPausedUpdateIsAWarning(t *testing.T) {
	st := catalog.NewState()
	st.Apps.Put("A", &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "db"}, UpdatePaused: true, Problem: "update paused"})
	if got := fmt.Sprint(Warnings(st)); !strings.Contains(got, "app db: update paused") {
		t.Errorf("the warnings %s omit the app", got)
	}
}

func TestServerOfFormerCAMustRejoin(t *testing.T) {
	st := resourcetest.NewState("a")
	st.Cluster = &argonv1.Cluster{FormerCaCertificatesPem: []string{"former"}}
	st.Servers.Get("c").IssuingCa = record.CAID("former")
	if got := fmt.Sprint(Warnings(st)); !strings.Contains(got, "server c must rejoin") {
		t.Errorf("the warnings %s do not ask only server c to rejoin", got)
	}
}

func TestExitedInstanceIsAWarning(t *testing.T) {
	st, of := catalog.NewState(), &argonv1.InstanceOf{AppId: "A", Number: 1, Result: &argonv1.TaskResult{Code: 3, Description: "exit status 3"}}
	st.Apps.Put("A", &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "db"}})
	st.Machines.Put("M", &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "db-1"}, InstanceOf: of})
	if got := fmt.Sprint(Warnings(st)); !strings.Contains(got, "app db: instance 1 has exited (exit status 3)") {
		t.Errorf("the warnings %s omit the app", got)
	}
}
