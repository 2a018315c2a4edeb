package notify

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newEnv(t *testing.T) *resource.Env {
	store, err := catalog.Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: "C", Name: "lab"})
	must(t, err)
	log := slog.New(slog.DiscardHandler)
	view := catalog.NewView(store, log)
	var wg sync.WaitGroup
	wg.Go(func() { _ = view.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	return &resource.Env{Store: store, View: view, Log: log}
}

func TestOneMessagePerIncident(t *testing.T) {
	var failing atomic.Bool
	received := make(chan string, 10)
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body struct{ Text string }
		if json.NewDecoder(r.Body).Decode(&body) != nil || failing.Load() {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		received <- body.Text
	}))
	defer hook.Close()
	env, now, deliveries := newEnv(t), time.Now(), map[string]*delivery{}
	env.Now = func() time.Time { return now }
	must(t, env.Store.Notifiers.Create(t.Context(), &catalogv1.Notifier{Meta: &argonv1.Meta{Id: "N", Name: "n"}, Spec: &argonv1.NotifierSpec{WebhookUrl: hook.URL}}))
	pass := func(want string, texts ...string) (problem string) {
		t.Helper()
		warnings := func(context.Context, *resource.Env) []apiview.Warning {
			return apiview.Keyed("disk", resource.PlainHints(texts)...)
		}
		Leader{Env: env, Warnings: warnings}.pass(t.Context(), deliveries)
		got := ""
		for len(received) > 0 {
			got += <-received
		}
		if got != want {
			t.Errorf("received %q, want %q", got, want)
		}
		n, err := env.Store.Notifiers.Get(t.Context(), "N")
		must(t, err)
		return n.GetProblem()
	}

	failing.Store(true)
	if problem := pass("", "91% full"); !strings.Contains(problem, "502") {
		t.Errorf("problem = %q, want the HTTP status", problem)
	}
	failing.Store(false)
	pass("", "92% full") // The backoff has not ended.
	now = now.Add(interval)
	if problem := pass("[lab] WARNING: 93% full", "93% full"); problem != "" {
		t.Errorf("problem %q remains after a delivery", problem)
	}
	pass("", "94% full")
	clear(deliveries) // A new leader knows only the record.
	pass("", "95% full")
	pass("[lab] RESOLVED: 93% full")
	clear(deliveries)
	pass("")
	pass("[lab] WARNING: &lt;!channel&gt;", "<!channel>")
}
