package cli

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestParseVolumeModes(t *testing.T) {
	for spec, want := range map[string]string{
		"d:/data":             "/data false",
		"d:/data:rw":          "/data false",
		"d:/data:ro":          "/data true",
		"d:/data,ro":          "/data true",
		"d:/data:ro,size=1G":  "/data true",
		"d:/data:z":           "unknown mode",
		"d:/data:":            "unknown mode",
		"d:/data:ro:z":        "unknown mode",
		"d:/data:ro,z":        "unknown option",
		"d:/data:ro,rw":       "exclude each other",
		"d:/data,class=a:ro":  "must directly follow the path",
		"d:/data,ro=false":    "takes no value",
		"d:/data,local=false": "takes no value",
		"/srv/d:/data":        "host directory",
		"./d:/data":           "host directory",
		"d::ro":               "want NAME:PATH",
	} {
		list, err := parseAppVolumes([]string{spec})
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(list[0].GetPath(), " ", list[0].GetReadOnly())
		}
		if !strings.Contains(got, want) {
			t.Errorf("--volume %s: got %q, want %q", spec, got, want)
		}
	}
	for spec, want := range map[string]string{"k:/etc/k:ro": "/etc/k", "k:/etc/k:rw": "", "k:/etc/k:0400": "", "k:ro": ""} {
		uses, err := parseSecretFiles([]string{spec})
		if (err == nil) != (want != "") || err == nil && uses[0].GetPath() != want {
			t.Errorf("--secret %s: got %v, %v, want path %q", spec, uses, err, want)
		}
	}
}

// describeLists summarises the parts of a program that list flags change.
func describeLists(st *catalog.State, s *argonv1.AppSpec) map[string]string {
	d := map[string]string{
		"ports": formatPorts(s.GetTemplate().GetPorts()), "labels": formatLabels(s.GetServerLabels()),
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
		add("secrets", u.GetName()+":"+secretKey(u))
	}
	health := s.GetTemplate().GetContainer().GetHealth()
	add("health", fmt.Sprint(health.GetPort(), " ", health.GetInterval().AsDuration()))
	add("update", fmt.Sprint(s.GetUpdateDeadline().AsDuration(), " ", s.GetOnUpdateFailure().Number()))
	return d
}

// Each flag of `app update` changes one entry, and nothing else.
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
		{"--volume b:/a", "error", "given twice: choose another path, or unmount the other volume with --remove-volume /a"},
		{"--remove-volume b", "error", `--remove-volume "b": no such entry (existing entries: a)`},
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
		{"--remove-env A", "env", ""},
		{"--secret cert", "secrets", "key:/run/secrets/key key:KEY cert:/run/secrets/cert"},
		{"--secret key", "secrets", "key:/run/secrets/key key:KEY"},
		{"--env-secret KEY=cert", "secrets", "key:/run/secrets/key cert:KEY"},
		{"--env-secret CERT=cert", "secrets", "key:/run/secrets/key key:KEY cert:CERT"},
		{"--remove-secret key", "secrets", "key:KEY"},
		{"--remove-env-secret KEY", "secrets", "key:/run/secrets/key"},
		{"--on-label rack=1", "error", "no server"},
		{"--remove-on-label key", "labels", ""},
		{"--health-interval 9s", "health", "80 9s"},
		{"--health tcp:81", "health", "81 3s"},
		{"--update-deadline 10m --on-update-failure rollback", "update", "10m0s 1"},
		{"--update-deadline -1s", "error", "invalid update deadline"},
	} {
		a.argon("", strings.Fields("app run p --image app --no-wait --volume a:/a:ro,size=16MiB --publish 8080:80 --env A=1 "+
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

func TestWaitForSlowUpdate(t *testing.T) {
	start := time.Now()
	for _, tt := range []struct {
		name                      string
		deadline, timeout, waited time.Duration
		paused                    bool
		wantErr                   string
	}{
		{name: "within the deadline", deadline: time.Hour, waited: 50 * time.Minute},
		{name: "paused", paused: true, wantErr: "not rolled back"},
		{name: "paused, within the timeout", paused: true, timeout: 10 * time.Minute, waited: 5 * time.Minute},
		{name: "paused, after the timeout", paused: true, timeout: 10 * time.Minute, waited: 11 * time.Minute, wantErr: "after 10m"},
	} {
		v := &argonv1.AppView{Desired: 1, App: &argonv1.App{
			Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, Updating: true, UpdatePaused: tt.paused, Spec: &argonv1.AppSpec{UpdateDeadline: durationpb.New(tt.deadline)},
		}}
		w := &appWait{name: "db", flags: waitFlags{timeout: tt.timeout}, begun: start, changed: start, looks: howAppDoes(v)}
		done, err := w.judge(v, start.Add(tt.waited))
		if done || (err != nil) != (tt.wantErr != "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: judge = %v, %v, want error %q", tt.name, done, err, tt.wantErr)
		}
	}
}

// A failed online resize stays visible, and repeating the command checks it again.
func TestFailedResizeIsReportedAgain(t *testing.T) {
	status := &argonv1.MachineStatus{DiskSizes: []*argonv1.DiskSize{
		{VolumeId: "id-a", SizeBytes: 2 << 30},
		{VolumeId: "id-b", SizeBytes: 2 << 30, Error: "no resize2fs"},
	}}
	view := &argonv1.AppView{Instances: []*argonv1.MachineView{{
		VolumeNames: []string{"a", "b-1"},
		Machine: &argonv1.Machine{
			InstanceOf: &argonv1.InstanceOf{Number: 1}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"id-a", "id-b"}}, Status: status,
		},
	}}}
	for flag, want := range map[string]int{"b-{instance}:/b,size=2GiB": 1, "b-{instance}:/b": 0, "a:/a,size=2GiB": 0} {
		if got := failedResizes([]string{flag}, view); len(got) != want {
			t.Errorf("--volume %s: got resizes %v, want %d", flag, got, want)
		}
	}
	if got := copyReason(status); !strings.Contains(got, "no resize2fs") {
		t.Errorf("reason = %q, want the resize error", got)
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
