package e2e_test

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// A new leader reports the loss and the return of the previous leader, and does not repeat the
// incidents that were already open.
func TestNotifications(t *testing.T) {
	t.Parallel()
	var received harness.Buffer
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(&received, r.Body) }))
	defer hook.Close()
	c := harness.Up(t, devcluster.Options{Servers: 3})
	status, err := c.Status(c.S(1))
	must(t, err)
	leader := c.ByID(c.S(1), status.GetLeaderId())
	s := c.Other(leader.Name)
	count := func(text string) int { return bytes.Count(received.Bytes(), []byte(text)) }

	c.Argon(s, "cluster", "ha", "pause")
	c.Argon(s, "notifier", "create", "hook", "--webhook", hook.URL, "--delay", "0s")
	c.Eventually("the first incident is recorded", func() bool { return strings.Contains(c.Argon(s, "notifier", "show", "hook"), "paused") })
	down := "server " + leader.Name + " is down"
	must(t, leader.Kill(t.Context()))
	c.Eventually("the loss is reported", func() bool { return count("WARNING: "+down) > 0 })
	must(t, leader.Start(t.Context()))
	c.Eventually("the return is reported", func() bool { return count("RESOLVED: "+down) > 0 })
	if count("WARNING: "+down) != 1 || count("WARNING: high availability") != 1 {
		t.Errorf("want one message per incident, got %s", received.Bytes())
	}
}
