package rpc

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"github.com/rogpeppe/go-internal/diff"
	"google.golang.org/protobuf/encoding/protojson"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

var updateRoles = flag.Bool("update", false, "rewrite testdata/roles.txt")

const rolesHeader = `# Who may call each RPC, as observed by TestRoleTable. Review every change to this file.
# Each call names the project shop. A letter marks a caller that was not denied:
#   login    a: anonymous, n: a user without a role
#   inside   viewer, operator, editor and admin of shop
#   outside  the same roles in another project
#   cluster  the same roles for the whole cluster
`

// TestRoleTable calls every RPC as every role, inside and outside the caller's project.
func TestRoleTable(t *testing.T) {
	w := newTenants(t)
	columns := [][]actor{{w.anonymous(), w.member("nobody", authz.None, "")}}
	for _, project := range []string{"shop", "lab", ""} {
		var column []actor
		for role := authz.Viewer; role <= authz.Admin; role++ {
			column = append(column, w.member(project+record.FormatEnum(role), role, project))
		}
		columns = append(columns, column)
	}
	// An empty request reaches most handlers. These handlers decide by the request's content.
	binding := `{"binding": {"role": 1, "project": "shop"}}`
	bodies := map[string]string{"GrantRole": binding, "RevokeRole": binding, "WatchEvents": `{"bookmark": true}`, "IssueClientCertificate": `{"name": "x"}`, "Diagnose": `{"server": "x"}`, "GetSupportBundle": `{"directory": "/.."}`}
	bodies["CheckCluster"] = `{"grace": "0s"}`
	logout := argonv1connect.AuthServiceLogoutProcedure
	all := slices.DeleteFunc(slices.Sorted(maps.Keys(procedures())), func(p string) bool { return p == logout })
	w.setPeers(noPeer{})

	table := rolesHeader + fmt.Sprintf("%-44s%-9s%-9s%-9s%s\n", "", "login", "inside", "outside", "cluster")
	addRow := func(title, name, body string) {
		row := fmt.Sprintf("%-44s", title)
		for i, column := range columns {
			marks := []byte([]string{"an", "voea"}[min(i, 1)])
			for k, caller := range column {
				_, err := caller.in("shop").try(name, "%s", body)
				if code := connect.CodeOf(err); code == connect.CodePermissionDenied || code == connect.CodeUnauthenticated {
					marks[k] = '-'
				}
			}
			row += fmt.Sprintf("%-9s", marks)
		}
		table += strings.TrimSpace(row) + "\n"
	}
	for _, procedure := range append(all, logout) {
		name := path.Base(procedure)
		if !permissionOf(procedure).GetPerKind() {
			addRow(strings.TrimPrefix(strings.TrimPrefix(procedure, apiPrefix), "v1."), name, cmp.Or(bodies[name], "{}"))
			continue
		}
		for _, kind := range schema.Kinds() {
			body := fmt.Sprintf(`{"kind": %q}`, kind)
			if methodOf(procedure).Input().Fields().ByName("resource") != nil {
				body = fmt.Sprintf(`{"resource": %s}`, protojson.Format(schema.Wrap(schema.New(kind))))
			}
			addRow(name+" "+kind, name, body)
		}
	}
	const file = "testdata/roles.txt"
	if *updateRoles {
		w.must(os.WriteFile(file, []byte(table), 0o644))
	}
	want, err := os.ReadFile(file)
	w.must(err)
	if d := diff.Diff(file, want, "observed", []byte(table)); d != nil {
		t.Errorf("review the difference, and accept it with -update:\n%s", d)
	}
}

func TestRolesCannotBeEscalated(t *testing.T) {
	w := newTenants(t)
	owner := w.member("owner", authz.Admin, "shop")
	w.member("bob", authz.None, "")
	owner.ok("GrantRole", `{"user": "bob", "binding": {"role": 3, "project": "shop"}}`)
	for _, binding := range []string{`"cluster": true`, `"project": "lab"`, `"project": "shop", "cluster": true`, `"project": ""`} {
		owner.fails("requires the admin role", "GrantRole", `{"user": "owner", "binding": {"role": 4, %s}}`, binding)
	}
	for _, name := range []string{"CreateLoginLink", "CreateApiToken", "SetTotp"} {
		owner.fails("only a cluster admin", name, `{"user": "bob"}`)
	}
	owner.fails("for the whole cluster", "Apply", "%s", manifest("kind: user\nname: eve\nspec: {roles: [{role: admin, cluster: true}]}"))
	owner.fails("for the whole cluster", "Apply", "%s", manifest("kind: project\nname: shop\nspec: {hostAccess: [emulation]}"))
	w.root.in(record.InternalProject).fails("invalid project name", "ListSecrets", "{}")

	token := w.bearer(owner.ok("CreateApiToken", "{}").get("token"))
	token.fails("an API token cannot", "CreateApiToken", "{}")
	token.fails("an API token cannot", "CreateLoginLink", "{}")
	token.fails("an API token cannot", "SetPassword", `{"password": "a long password"}`)
	owner.fails("no session or API token", "RemoveCredential", `{"name": %q}`, w.root.ok("ListCredentials", `{"user": "bob"}`).get("name"))
}

func TestLastAdminStays(t *testing.T) {
	w := newTenants(t)
	alice := w.member("alice", authz.Admin, "")
	const last, binding = "last cluster admin", `{"role": 4, "cluster": true}`
	alice.fails(last, "DeleteUser", `{"name": "alice"}`)
	alice.fails(last, "UpdateUser", `{"name": "alice", "spec": {"disabled": true}}`)
	alice.fails(last, "RevokeRole", `{"user": "alice", "binding": %s}`, binding)
	alice.fails(last, "GrantRole", `{"user": "alice", "binding": {"role": 1, "cluster": true}}`)
	alice.create("group", "admins", `{"roles": [`+binding+`]}`)
	alice.ok("CreateUser", `{"name": "bob", "spec": {"groups": ["admins"]}}`)
	alice.ok("DeleteUser", `{"name": "alice"}`)
	w.root.fails(last, "DeleteResource", `{"kind": "group", "name": "admins"}`)
	w.root.fails(last, "UpdateResource", `{%s, "updateMask": "spec.roles"}`, resourceField("group", `"name": "admins"`, "{}"))
}

func TestRevocationEndsStreams(t *testing.T) {
	w := newTenants(t)
	w.addRunningMachine("shop")
	for name, body := range map[string]string{
		"DeleteUser":       `{"name": "USER"}`,
		"UpdateUser":       `{"name": "USER", "spec": {"disabled": true}}`,
		"SetPassword":      `{"user": "USER", "password": "a long password"}`,
		"RevokeRole":       `{"user": "USER", "binding": {"role": 2, "project": "shop"}}`,
		"GrantRole":        `{"user": "USER", "binding": {"role": 1, "project": "shop"}}`,
		"RemoveCredential": `{"name": "SESSION"}`,
	} {
		user := strings.ToLower(name)
		caller := w.member(user, authz.Operator, "shop")
		console := opened(argonv1connect.NewMachineServiceClient(caller, w.public.URL).Console(t.Context()))
		w.must(console.Send(&argonv1.ConsoleRequest{Name: "web"}))
		_, err := console.Receive()
		w.must(err)
		w.root.ok(name, "%s", strings.NewReplacer("USER", user, "SESSION", caller.ok("ListCredentials", "{}").get("name")).Replace(body))
		if _, err := console.Receive(); err == nil {
			t.Errorf("%s left the console open", name)
		}
		caller.fails("", "ReadConsoleLog", `{"name": "web"}`)
	}
}

// addRunningMachine adds the machine web, whose console is served by fakeConsoles.
func (w *tenants) addRunningMachine(project string) {
	w.must(w.store.Machines.Create(w.t.Context(), &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "web", Project: project}, Assignment: &catalogv1.Assignment{ServerId: "A"}}))
}

func TestAuditNamesPrivilegeChanges(t *testing.T) {
	w := newTenants(t)
	w.root.ok("Apply", "%s", manifest("{kind: group, name: wheel, spec: {oidcGroups: [staff]}}"))
	unmasked := resourceField("group", `"name": "wheel"`, `{"description": "ignored"}`)
	w.root.ok("UpdateResource", `{%s, "updateMask": "spec.oidcGroups"}`, unmasked)
	if res := w.root.ok("ListEvents", `{"kind": "audit", "name": "wheel"}`); !res.has("staff") || res.has("ignored") {
		t.Errorf("audit log: %s", res)
	}
	w.root.ok("CreateUser", `{"name": "eve", "spec": {"password": "a long password", "groups": ["wheel"]}}`)
	w.root.ok("UpdateUser", `{"name": "eve", "updateMask": "spec.disabled"}`)
	res := w.root.ok("ListEvents", `{"kind": "audit", "name": "eve"}`)
	if !res.has("wheel") || !res.has("set spec.disabled") || res.has("a long password") {
		t.Errorf("audit log: %s", res)
	}
	w.root.ok("GrantRole", `{"user": "eve", "binding": {"role": %d, "project": "shop"}}`, authz.Editor)
	if got := w.root.ok("ListEvents", `{"kind": "audit", "limit": 1}`).get("details"); got != "editor in project shop" {
		t.Errorf("the details of a grant are %q", got)
	}
}

func TestAuditEntries(t *testing.T) {
	w := newTenants(t)
	owner, viewer := w.member("owner", authz.Admin, "shop"), w.member("viewer", authz.Viewer, "shop")
	viewer.fails("editor role", "ExecInApp", `{"start": {"name": "web"}}`)
	viewer.fails("admin role", "ListEvents", `{"kind": "audit"}`)
	owner.fails("does not exist", "Console", `{"name": "web"}`)
	owner.ok("CreateSecret", `{"name": "key", "spec": {"value": "c2VjcmV0"}}`)
	w.root.in("lab").ok("CreateSecret", `{"name": "other", "spec": {"value": "c2VjcmV0"}}`)

	res, err := call(t, argonv1connect.NewEventServiceClient(owner.in(""), w.public.URL).ListEvents, &argonv1.ListEventsRequest{Kind: record.AuditKind})
	w.must(err)
	var got []string
	for _, e := range res.GetEvents() {
		a := e.GetAudit()
		got = append(got, strings.TrimSpace(fmt.Sprintln(a.GetUser(), a.GetSourceAddress(), e.GetReason(), e.GetSubjectName(), record.FormatEnum(a.GetResult()))))
	}
	want := []string{
		"GrantRole owner succeeded", "GrantRole viewer succeeded", "viewer 127.0.0.1 ExecInApp web denied",
		"owner 127.0.0.1 Console web started", "owner 127.0.0.1 Console web failed", "owner 127.0.0.1 CreateSecret key succeeded",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}
