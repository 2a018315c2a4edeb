package certificates

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/resource/webcert"
)

func TestChangesThatReplaceACertificate(t *testing.T) {
	const host = "*.example.com"
	ca, err := pki.NewCA("test", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	pair, err := ca.IssueWeb([]string{host}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	requestAfter := func(change func(*argonv1.Cluster, *argonv1.DomainSpec)) request {
		st, spec := catalog.NewState(), &argonv1.DomainSpec{}
		st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{AcmeDirectory: "https://ca"}}
		change(st.Cluster, spec)
		st.Domains.Put("d", &catalogv1.Domain{Meta: &argonv1.Meta{Id: "d", Name: "example.com"}, Spec: spec})
		return routeRequest(st, host)
	}
	c := webcert.Certificate{TLS: pair, Origin: requestAfter(func(*argonv1.Cluster, *argonv1.DomainSpec) {}).origin}
	for name, tt := range map[string]struct {
		change   func(*argonv1.Cluster, *argonv1.DomainSpec)
		replaces bool
	}{
		"email":        {func(c *argonv1.Cluster, _ *argonv1.DomainSpec) { c.Settings.AcmeEmail = "a@b" }, false},
		"DNS provider": {func(_ *argonv1.Cluster, d *argonv1.DomainSpec) { d.DnsProvider = "duckdns" }, false},
		"directory":    {func(c *argonv1.Cluster, _ *argonv1.DomainSpec) { c.Settings.AcmeDirectory = "https://other" }, true},
		"CA rotation":  {func(c *argonv1.Cluster, _ *argonv1.DomainSpec) { c.CaCertificatePem = "next" }, true},
		"cluster CA":   {func(_ *argonv1.Cluster, d *argonv1.DomainSpec) { d.ClusterCa = true }, true},
		"upload":       {func(_ *argonv1.Cluster, d *argonv1.DomainSpec) { d.CertificatePem = "chain" }, true},
	} {
		if got := requestAfter(tt.change).due(c).Before(time.Now()); got != tt.replaces {
			t.Errorf("%s: the certificate is due: %v, want %v", name, got, tt.replaces)
		}
	}
}

func TestOnlyFailuresAtTheCAWaitLong(t *testing.T) {
	for err, long := range map[error]bool{errors.New("no server"): false, fmt.Errorf("%w: refused", errCA): true} {
		var a attempts
		now := time.Now()
		if a.finish(err, now); a.retryAt.After(now.Add(time.Minute)) != long || a.problem != err.Error() {
			t.Errorf("%v: the next order is after %v, with the problem %q", err, a.retryAt.Sub(now), a.problem)
		}
	}
}

func TestOneProjectCannotHoldUpTheOrdersOfOthers(t *testing.T) {
	st := catalog.NewState()
	st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{AcmeDirectory: "https://ca", ConsoleName: "console.example"}}
	for _, project := range []string{"busy", "quiet"} {
		for i := range 2 * maxOrders {
			host := fmt.Sprintf("%d.%s.example", i, project)
			st.Routes.Put(host, &catalogv1.Route{Meta: &argonv1.Meta{Id: host, Project: project}, Spec: &argonv1.RouteSpec{Host: host}})
		}
	}
	l, started := &loop{attempts: map[string]*attempts{}}, map[string]int{}
	for _, domain := range []string{"busy.example", "quiet.example", "console.example"} {
		for name, r := range requestsOf(st) {
			if a := (&attempts{request: r}); strings.HasSuffix(r.host, domain) && l.mayStart(a) {
				l.attempts[name], a.cancel = a, func() {}
				started[domain]++
			}
		}
	}
	if want := map[string]int{"busy.example": maxOrders, "quiet.example": 1, "console.example": 1}; !maps.Equal(started, want) {
		t.Errorf("started %v, want %v", started, want)
	}
}
