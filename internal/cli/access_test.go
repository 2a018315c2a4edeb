package cli

import (
	"strings"
	"testing"
)

func TestAccessCommands(t *testing.T) {
	t.Parallel()
	s := startAPIServer(t)
	const documents = `{kind: user, name: bob@example.com, spec: {groups: [ops]}}
---
{kind: group, name: ops, spec: {roles: [{role: editor, project: lab}, {role: viewer, cluster: true}]}}
---
{kind: project, name: lab, spec: {quota: {memoryBytes: 2GiB, ips: 0}, hostAccess: [low-ports]}}
---
{kind: project, name: default, spec: {quota: {cpus: 64}}}`
	for _, step := range []struct{ stdin, args, want string }{
		{"", "project create shop --cpus 4 --storage 1GiB --allow emulation", "0 of 4"},
		{"", "project set shop --memory 8", "add a unit"},
		{"", "project set shop --allow root", "want one of emulation"},
		{"", "project set shop --cpus unlimited --disallow emulation --allow low-ports -o json", "LOW_PORTS"},
		{"", "--project shop volume create big --size 2GiB", "storage quota exceeded"},
		{"", "--project shop volume show data", "`argon --project shop volume ls`"},
		{"", "--project= volume rm data", "--project is empty"},
		{"", "--project shopp machine ls", `project "shopp" does not exist`},
		{"short", "user create alice --password-stdin", "invalid password length"},
		{"", "user create alice --password-stdin", "password is missing"},
		{"a long password", "user create alice --password-stdin", "alice"},
		{"", "group create devs --oidc-group engineering", "engineering"},
		{"", "role grant editor --group devs", "either --project or --cluster"},
		{"", "role grant editor --group devs --project shop", "group devs is now editor in project shop"},
		{"", "user set alice --group devs", "editor in project shop"},
		{"", "api-token create --user alice", "argon_"},
		{"", "web", "/login#link=argon_"},
		{"", "user rm admin", "last cluster admin"},
		{"", "audit --project shop", "GrantRole"},
		{documents, "apply -f -", "bob@example.com"},
		{"", "user show bob@example.com", "cluster viewer, editor in project lab"},
		{"", "project show lab", "0 of 0"},
		{"", "--project lab volume create small --size 8MiB", "small"},
		{"", "volume ls -A", " lab "},
		{"{kind: user, name: eve, password: hunter2hunter2}", "apply -f -", "cannot contain a password"},
		{"", "project rm shop", "project shop removed"},
	} {
		if got := runArgon(s.dir, step.stdin, strings.Fields(step.args)...); !strings.Contains(got.out+got.err, step.want) {
			t.Errorf("argon %s: want %q in\n%s%s", step.args, step.want, got.out, got.err)
		}
	}
	s.argon(documents, "diff", "-f", "-") // fails if there is a difference
}
