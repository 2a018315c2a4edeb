package daemon

import (
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
)

// One machine makes every leader panic, and another makes every leader hang. Both are quarantined
// at the cost of one daemon restart, and a third machine still fails over.
func TestFailoverDespiteBadRecords(t *testing.T) {
	t.Parallel()
	c, first := startCluster(t, 0)
	doomed := c.join(argonv1.Role_ROLE_COMPUTE)
	create := func(name, on string) {
		disk := name + "-disk"
		volume := &argonv1.Volume{Meta: &argonv1.Meta{Name: disk}, Spec: &argonv1.VolumeSpec{SizeBytes: 1 << 20, Replicas: 1}}
		callUntil(t, first.Resources.CreateResource, client.CreateRequest(volume), anyResponse)
		callUntil(t, first.Resources.CreateResource, client.CreateRequest(&argonv1.Machine{
			Meta: &argonv1.Meta{Name: name},
			Spec: &argonv1.MachineSpec{On: on, VolumeIds: []string{disk}, MemoryBytes: 64 << 20},
		}), anyResponse)
	}
	await := func(name string, wanted func(*argonv1.GetResourceResponse) bool) {
		callUntil(t, first.Resources.GetResource, &argonv1.GetResourceRequest{Kind: "machine", Name: name}, wanted)
	}
	var notified atomic.Bool
	webhook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), "machine hangs is quarantined") {
			notified.Store(true)
		}
	}))
	defer webhook.Close()
	callUntil(t, first.Resources.CreateResource, &argonv1.CreateResourceRequest{Resource: schema.Wrap(&argonv1.Notifier{
		Meta: &argonv1.Meta{Name: "ops"}, Spec: &argonv1.NotifierSpec{WebhookUrl: webhook.URL, Delay: durationpb.New(0)},
	})}, anyResponse)
	create("good", "s2")
	await("good", runningOn("s2"))

	c.faults.Store("panics", func() { panic("injected") })
	c.faults.Store("hangs", func() { <-t.Context().Done() })
	create("panics", "")
	create("hangs", "")
	doomed.stop()
	await("good", runningOn("s1"))

	warnings := callUntil(t, first.Cluster.Status, &argonv1.StatusRequest{}, anyResponse).GetWarnings()
	for name, cause := range map[string]string{"panics": "injected", "hangs": "no progress"} {
		if !slices.ContainsFunc(warnings, func(w string) bool {
			return strings.HasPrefix(w, "machine "+name+" is quarantined") && strings.Contains(w, cause)
		}) {
			t.Fatalf("the warnings %q do not mention machine %s", warnings, name)
		}
		await(name, func(r *argonv1.GetResourceResponse) bool {
			return strings.Contains(r.GetResource().GetMachine().GetStatus().GetReason(), cause)
		})
	}
	await("hangs", func(*argonv1.GetResourceResponse) bool { return notified.Load() })
	if n := first.exits.Load(); n != 1 {
		t.Errorf("the leader's daemon was restarted %d times, want 1", n)
	}

	// A removal ends the quarantine long before the backoff does.
	c.faults.Clear()
	callUntil(t, first.Resources.DeleteResource, &argonv1.DeleteResourceRequest{Kind: "machine", Name: "hangs", Force: true}, anyResponse)
	callUntil(t, first.Cluster.Status, &argonv1.StatusRequest{}, func(r *argonv1.StatusResponse) bool {
		return r.GetMachinesTotal() == 2
	})
}
