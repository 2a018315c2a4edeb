package frontend

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// A wildcard must not catch the hosts of the cluster, or a domain that its project may not use.
func TestSitesLimitWildcards(t *testing.T) {
	st := catalog.NewState()
	st.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{ConsoleName: "console.example.com"}}
	st.Servers.Put("public", &argonv1.Server{Address: "S1.example.com", Roles: record.AllRoles()})
	st.Servers.Put("confined", &argonv1.Server{Address: "www.example.com"})
	st.Routes.Put("r", &catalogv1.Route{Meta: &argonv1.Meta{Id: "r", Project: "shop"}, Spec: &argonv1.RouteSpec{Host: "*.example.com"}})
	for name, project := range map[string]string{"example.com": "shop", "own.example.com": "shop", "other.example.com": "bank"} {
		st.Domains.Put(name, &catalogv1.Domain{Meta: &argonv1.Meta{Id: name, Name: name}, Spec: &argonv1.DomainSpec{Projects: []string{project}}})
	}
	var got string
	for _, s := range configOf(st, "public").Sites {
		got += fmt.Sprintf("%s:%d ", s.Host, len(s.Routes))
	}
	if want := "*.example.com:1 console.example.com:0 other.example.com:0 s1.example.com:0 "; got != want {
		t.Errorf("got the sites %q, want %q", got, want)
	}
	if sites := configOf(st, "confined").Sites; len(sites) > 0 {
		t.Errorf("a confined server has the sites %v", sites)
	}
}
