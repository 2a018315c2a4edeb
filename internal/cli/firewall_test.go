package cli

import (
	"strings"
	"testing"
)

func inOneLine(m interface{ String() string }) string {
	return strings.Join(strings.Fields(m.String()), " ")
}

// The API request must match the command's flags. If a case expects an empty request, its flags are
// invalid and the command must send no request.
func TestRuleFlags(t *testing.T) {
	const create = "firewall create x --network shop "
	for command, want := range map[string]string{
		create + "--allow --to db --from label:role=app,web,192.0.2.0/24,fd00::1 --port 22,80-89 --protocol tcp": `name:"x" spec:{network_id:"shop" action:FIREWALL_ACTION_ALLOW ` +
			`from:{label:"role=app"} from:{machine_id:"web"} from:{subnet:"192.0.2.0/24"} from:{subnet:"fd00::1"} to:{machine_id:"db"} ` +
			`protocol:FIREWALL_PROTOCOL_TCP ports:{first:22} ports:{first:80 last:89}}`,
		create + "--deny --out --priority 5":     `name:"x" spec:{network_id:"shop" priority:5 action:FIREWALL_ACTION_DENY egress:true}`,
		create + "--deny --allow":                "",
		create + "--to db":                       "",
		create + "--deny --port 9-8":             "",
		create + "--deny --port ssh":             "",
		create + "--deny --port 70000":           "",
		create + "--deny --protocol sctp":        "",
		"firewall create x --deny":               "",
		"firewall set x":                         "",
		"firewall set x --out=false --from= ":    `name:"x" spec:{} mask:spec.egress,spec.from`,
		"firewall set x --deny --port 1-1":       `name:"x" spec:{action:FIREWALL_ACTION_DENY ports:{first:1 last:1}} mask:spec.action,spec.ports`,
		"firewall set x --allow --revision 5000": `name:"x" spec:{action:FIREWALL_ACTION_ALLOW} mask:spec.action revision:5000`,
	} {
		f := &fakeAPI{}
		r := runArgon(serveFake(t, f), "", strings.Fields(command)...)
		if got := strings.Join(f.asked, "; "); got != want || (r.code == 0) != (want != "") {
			t.Errorf("%s: exit code %d, %s\nrequest %s\nwant    %s", command, r.code, r.err, got, want)
		}
		if want != "" && !strings.Contains(r.err, "is inactive: no machine has that label") {
			t.Errorf("%s: no warning that the rule is inactive: %s", command, r.err)
		}
	}
}
