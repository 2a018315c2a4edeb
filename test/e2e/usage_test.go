package e2e_test

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// The usage history of a machine survives a live migration, the loss of the server that recorded it,
// and a restart of the remaining daemons.
func TestUsageHistory(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	source, target, s := c.S(1), c.S(2), c.S(3)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "machine", "create", "web", "--image", "tiny", "--memory", "128MiB", "--publish", "8080:80", "--on", source.Name)
	c.Watch(8080, s)
	first := awaitBusySample(c, s)[0]

	c.Migrate(s, "web", target)
	awaitBusySample(c, s)
	must(t, source.Kill(t.Context()))
	awaitBusySample(c, s)
	res, err := c.API(s).Metrics.GetServerMetrics(t.Context(), &argonv1.GetServerMetricsRequest{Name: source.Name})
	if err != nil || len(res.GetSamples()) == 0 {
		t.Errorf("history of the lost server: got %v and error %v", res, err)
	}
	out := c.Argon(s, "top")
	if t.Log("\n" + out); !regexp.MustCompile(`web +machine +`+target.Name).MatchString(out) || strings.Contains(out, source.Name) {
		t.Error("argon top should list the machine on its new server, and omit the lost server")
	}

	must(t, errors.Join(target.Reload(), s.Reload()))
	if got := awaitBusySample(c, s)[0]; !proto.Equal(got, first) {
		t.Errorf("the oldest sample changed from %v to %v", first, got)
	}
}

// awaitBusySample waits for a new sample in which the machine "web" uses every resource, and returns
// the machine's history.
func awaitBusySample(c *harness.Cluster, s *devcluster.Server) (samples []*argonv1.Sample) {
	c.T.Helper()
	api, since := c.API(s), time.Now().Unix()
	c.Eventually("a new usage sample", func() bool {
		res, err := api.Metrics.GetWorkloadMetrics(c.T.Context(), &argonv1.GetWorkloadMetricsRequest{Name: "web"})
		samples = res.GetSamples()
		return err == nil && slices.ContainsFunc(samples, func(s *argonv1.Sample) bool {
			return s.GetUnixSeconds() > since && min(s.GetCpuCores(), s.GetMemoryBytes(), s.GetDiskWrittenBytesPerSecond(), s.GetNetworkSentBytesPerSecond()) > 0
		})
	})
	return samples
}
