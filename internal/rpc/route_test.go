package rpc

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
)

func TestRouteGrants(t *testing.T) {
	w := newTenants(t)
	w.addNetworks()
	editor := w.member("editor", authz.Admin, "shop")
	editor.create("network", "net", `{}`)
	editor.create("app", "site", appSample(`"stopped": true`))
	route := func(name, host, path, target string) string {
		spec := fmt.Sprintf(`{"host": %q, "pathPrefix": %q, %s, "port": 80}`, host, path, target)
		return resourceField("route", fmt.Sprintf(`"name": %q`, name), spec)
	}
	domain := func(name, spec string) string { return resourceField("domain", fmt.Sprintf(`"name": %q`, name), spec) }
	const site, web = `"app": "site"`, `"machine": "web"`

	editor.fails("has not granted", "CreateResource", "{%s}", route("a", "www.example.com", "", site))
	editor.fails("permission_denied", "CreateResource", "{%s}", domain("example.com", `{"projects": ["shop"]}`))
	const settings = `{"projects": ["shop"], "dnsProvider": "duckdns", "dnsCredentials": "{\"api_token\": \"hunter2\"}"}`
	w.root.create("domain", "example.com", settings)
	w.root.create("domain", "private.example.com", `{}`)
	for _, host := range []string{"badexample.com", "com", "*.com", "private.example.com", "a.private.example.com"} {
		editor.fails("has not granted", "CreateResource", "{%s}", route("a", host, "", site))
	}
	editor.fails(`"web" does not exist`, "CreateResource", "{%s}", route("a", "www.example.com", "", web))
	editor.ok("CreateResource", "{%s}", route("a", "www.example.com", "/a", site))
	editor.fails("already serves", "CreateResource", "{%s}", route("b", "www.example.com", "/A/", site))
	editor.fails("has not granted", "UpdateResource", "{%s}", route("a", "example.org", "", site))
	w.root.in("shop").ok("CreateResource", "{%s}", route("admins", "example.org", "", site))
	editor.fails("has not granted", "UpdateResource", "{%s}", route("admins", "b.example.com", "", site))
	editor.fails("has not granted", "DeleteResource", `{"kind": "route", "name": "admins"}`)
	w.root.in("shop").ok("DeleteResource", `{"kind": "route", "name": "admins"}`)
	editor.fails("used by route shop/a", "DeleteResource", `{"kind": "app", "name": "site"}`)
	w.root.fails("another project", "CreateResource", "{%s}", route("b", "www.example.com", "/b", web))
	w.root.ok("CreateResource", "{%s}", route("wildcard", "*.example.com", "", web))
	editor.fails("wildcard route of another project", "CreateResource", "{%s}", route("b", "login.example.com", "", site))
	editor.ok("UpdateResource", "{%s}", route("a", "www.example.com", "/c", site))
	w.root.create("domain", "login.example.com", `{"projects": ["shop"]}`)
	editor.ok("CreateResource", "{%s}", route("b", "login.example.com", "", site))
	editor.ok("DeleteResource", `{"kind": "route", "name": "b"}`)
	w.root.ok("DeleteResource", `{"kind": "route", "name": "wildcard"}`)

	if res := editor.ok("ListResources", `{"kind": "domain"}`); !res.has("shop/a") || res.has("private") || res.has("duckdns") {
		t.Errorf("got %s, want only the granted domain, without its settings", res)
	}
	if res := w.root.ok("ListResources", `{"kind": "domain"}`); res.has("hunter2") {
		t.Errorf("got %s, want no credentials", res)
	}
	const keeps = "keeps its grant for www.example.com"
	w.root.fails(keeps, "UpdateResource", "{%s}", domain("example.com", `{"projects": ["default"]}`))
	w.root.fails(keeps, "CreateResource", "{%s}", domain("www.example.com", `{}`))
	w.root.fails(keeps, "DeleteResource", `{"kind": "domain", "name": "example.com"}`)

	w.root.fails("is the host of route", "SetCluster", `{"settings": {"consoleName": "www.example.com"}}`)
	w.root.ok("SetCluster", `{"settings": {"consoleName": "argon.example.com"}}`)
	editor.fails("name of the console", "CreateResource", "{%s}", route("b", "argon.example.com", "", site))
	publish := resourceField("machine", `"name": "web"`, `{"ports": [{"clusterPort": 443, "guestPort": 443}]}`)
	w.root.fails("is used by routes", "UpdateResource", "{%s}", publish)
	editor.ok("DeleteResource", `{"kind": "route", "name": "a"}`)
	w.root.ok("UpdateResource", "{%s}", publish)
	editor.fails("published by another project", "CreateResource", "{%s}", route("a", "www.example.com", "", site))
}

func TestRouteNeedsTheGrantsOfItsApp(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Admin, "shop")
	w.root.create("domain", "example.com", `{"projects": ["shop"]}`)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_HOST_NETWORK"]}}`)
	editor.create("app", "site", `{"template": {"container": {"imageId": "app", "hostNetwork": true}}}`)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_EMULATION"]}}`)
	route := resourceField("route", `"name": "a"`, `{"host": "a.example.com", "app": "site", "port": 22}`)
	editor.fails("no longer allowed", "CreateResource", "{%s}", route)

	stalled := editor.create("app", "stalled", `{"template": {"container": {"imageId": "app"}}}`)
	w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
		Meta: &argonv1.Meta{Name: "stalled-1", Project: "shop"}, InstanceOf: &argonv1.InstanceOf{AppId: stalled.get("id")},
		Spec: &argonv1.MachineSpec{Container: &argonv1.Container{HostNetwork: true}},
	}))
	route = resourceField("route", `"name": "a"`, `{"host": "a.example.com", "app": "stalled", "port": 22}`)
	editor.fails("an instance uses the host network", "CreateResource", "{%s}", route)
}

func TestOnlyAdminsControlAnAppThatCanPoseAsTheHost(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Admin, "default")
	w.root.ok("UpdateProject", `{"name": "default", "spec": {"hostAccess": ["HOST_ACCESS_HOST_NETWORK"]}}`)
	const spec = `{"template": {"container": {"imageId": "app", "hostNetwork": true}}}`
	editor.create("app", "own", spec)
	w.root.create("app", "dns", spec)
	w.root.create("app", "plain", `{"template": {"container": {"imageId": "app"}}}`)
	editor.fails("admin's app", "UpdateApp", `{"name": "dns", "spec": {"instances": 2}}`)
	editor.fails("admin's app", "UpdateApp", `{"name": "plain", "updateMask": "spec.template.networks,spec.template.container", "spec": %s}`, spec)
}
