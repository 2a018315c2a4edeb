package cli

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

// describeLists summarizes the list-valued settings of an app, which the flags of `app update`
// edit.
func describeLists(st *catalog.State, s *argonv1.AppSpec) map[string]string {
	d := map[string]string{
		"ports": workload.FormatPorts(s.GetTemplate().GetPorts()), "labels": output.Labels(s.GetServerLabels()),
		"env": strings.Join(s.GetTemplate().GetContainer().GetEnvironment(), " "),
	}
	add := func(key, text string) { d[key] = strings.TrimSpace(d[key] + " " + text) }
	for _, v := range s.GetVolumes() {
		add("volumes", fmt.Sprintf("%s:%s:%v:%d", v.GetName(), v.GetPath(), v.GetReadOnly(), v.GetSizeBytes()>>20))
	}
	for _, n := range s.GetTemplate().GetNetworks() {
		add("networks", st.Networks.Get(n.GetNetworkId()).GetMeta().GetName())
	}
	for _, u := range s.GetTemplate().GetContainer().GetSecrets() {
		add("secrets", u.GetName()+":"+app.SecretKey(u))
	}
	health := s.GetTemplate().GetContainer().GetHealth()
	add("health", fmt.Sprint(health.GetPort(), " ", health.GetInterval().AsDuration()))
	add("capabilities", strings.Join(s.GetTemplate().GetContainer().GetCapabilities(), ","))
	add("update", fmt.Sprint(s.GetUpdateDeadline().AsDuration(), " ", s.GetOnUpdateFailure().Number()))
	return d
}

// Each list-editing flag of `app update` changes one list entry and leaves the rest of the app
// unchanged.
func TestAppUpdateLists(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.argon("", "network", "create", "shop")
	a.fixtures = a.state()
	for _, tt := range []struct{ flags, part, want string }{
		{"--volume b:/b", "volumes", "a:/a:true:16 b:/b:false:0"},
		{"--volume a:/moved", "volumes", "a:/moved:true:16"},
		{"--volume a:/a:rw", "volumes", "a:/a:false:16"},
		{"--remove-volume a", "volumes", ""},
		{"--remove-volume /a --volume b:/a", "volumes", "b:/a:false:0"},
		{"--volume b:/a", "error", "duplicate mount path /a: choose another path, or unmount the other volume with --remove-volume /a"},
		{"--remove-volume b", "error", `--remove-volume "b": no such entry (existing entries: a)`},
		{"--deny-messaging other", "error", "no such entry"},
		{"--publish 8443:443", "ports", "8080:80,8443:443"},
		{"--publish 8080:81", "ports", "8080:81"},
		{"--publish 8080:81 --publish 8080:82", "error", "published twice"},
		{"--unpublish 8080", "ports", ""},
		{"--unpublish 8080:80", "ports", ""},
		{"--unpublish 8080:81", "error", "no such entry (existing entries: 8080)"},
		{"--unpublish 8080/udp", "error", "no such entry"},
		{"--network shop", "networks", "default shop"},
		{"--network default", "networks", "default"},
		{"--network shop --remove-network default", "networks", "shop"},
		{"--remove-network default", "error", "at least one network"},
		{"--env B=2", "env", "A=1 B=2"},
		{"--cap-add cap_sys_ptrace --cap-add IPC_OWNER", "capabilities", "IPC_OWNER,KILL,SYS_PTRACE"},
		{"--remove-cap cap_kill", "capabilities", ""},
		{"--remove-env A", "env", ""},
		{"--secret cert", "secrets", "key:/run/secrets/key key:KEY cert:/run/secrets/cert"},
		{"--secret key", "secrets", "key:/run/secrets/key key:KEY"},
		{"--env-secret KEY=cert", "secrets", "key:/run/secrets/key cert:KEY"},
		{"--env-secret CERT=cert", "secrets", "key:/run/secrets/key key:KEY cert:CERT"},
		{"--remove-secret key", "secrets", "key:KEY"},
		{"--remove-env-secret KEY", "secrets", "key:/run/secrets/key"},
		{"--on-label rack=1", "error", "no available server has the label rack=1"},
		{"--remove-on-label key", "labels", ""},
		{"--health-interval 9s", "health", "80 9s"},
		{"--health tcp:81", "health", "81 3s"},
		{"--update-deadline 10m --on-update-failure rollback", "update", "10m0s 1"},
		{"--update-deadline -1s", "error", "update_deadline: invalid value"},
	} {
		a.argon("", strings.Fields("app run p --image app --no-wait --volume a:/a:ro,size=16MiB --publish 8080:80 --env A=1 --cap-add KILL "+
			"--secret key --env-secret KEY=key --on-label key=value --health tcp:80 --health-interval 3s")...)
		describe := func() map[string]string {
			st := a.state()
			return describeLists(st, catalog.Named(&st.Apps, "p").GetSpec())
		}
		want := describe()
		r := runArgon(a.dir, "", strings.Fields("app update p --no-wait "+tt.flags)...)
		if failed := tt.part == "error"; failed != (r.code != 0) || failed && !strings.Contains(r.err, tt.want) {
			t.Errorf("%s: exit code %d, %s", tt.flags, r.code, r.err)
		} else if !failed {
			want[tt.part] = tt.want
		}
		got := describe()
		for part := range want {
			if got[part] != want[part] {
				t.Errorf("%s: %s = %q, want %q", tt.flags, part, got[part], want[part])
			}
		}
		a.reset(a.fixtures)
	}
}

func TestSetCommandsEditLists(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.argon("", strings.Fields("firewall create r --network default --allow --from target,192.0.2.7 --port 22,80-89")...)
	for _, tt := range []struct{ command, want string }{
		{"firewall set r --add-port 443 --remove-port 80-89", "22,443"},
		{"firewall set r --add-from label:a=b --remove-from 192.0.2.7", " target,label:a=b "},
		{"firewall set r --remove-port 22,443", "matches everything"},
		{"firewall set r --add-to target", "matches everything"},
		{"firewall set r --remove-port 23", "no such entry"},
		{"volume set data --only-on key=value", "data"},
		{"volume set data --only-on rack=1", "needs 2 servers"},
		{"volume set data --remove-only-on rack", "no such entry"},
		{"server set s1 --label rack=1", "s1"},
		{"server set s2 --label rack=1", "s2"},
		{"volume set data --only-on rack=1", "data"},
		{"volume show data", "key=value, rack=1"},
		{"volume set data --remove-only-on key", "data"},
		{"volume set data --remove-only-on key", "no such entry"},
	} {
		if r := runArgon(a.dir, "", strings.Fields(tt.command)...); !strings.Contains(r.out+r.err, tt.want) {
			t.Errorf("%s: got %+v, want %q", tt.command, r, tt.want)
		}
	}
}

func TestShowHasUpdateSettingsAndRoles(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.argon("", strings.Fields("app run p --image app --no-wait --update-deadline 30m --on-update-failure pause")...)
	server := slices.Collect(a.state().Servers.Values())[0].GetMeta().GetName()
	for command, want := range map[string]string{
		"app show p":            "on update failure pause update deadline 30m",
		"server show " + server: "allowed roles compute,store,vote",
	} {
		r := runArgon(a.dir, "", strings.Fields(command)...)
		if !strings.Contains(strings.Join(strings.Fields(r.out), " "), want) {
			t.Errorf("%s: want %q in:\n%s%s", command, want, r.out, r.err)
		}
	}
}
