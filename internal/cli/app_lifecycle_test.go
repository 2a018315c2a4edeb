package cli

import (
	"strings"
	"testing"
)

func TestAppLifecycleFlags(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	const run, update = "app run q --image app --no-wait ", "app update p --no-wait "
	a.argon("", strings.Fields("app run p --image app --no-wait --volume data:/data --health tcp:80 --health-retries 5 --depends-on q:healthy,optional")...)
	for command, want := range map[string]string{
		run + "--depends-on p":                         "dependency cycle: q -> p -> q",
		run + "--depends-on p:completed":               "is not a job",
		run + "--depends-on x --depends-on x":          "listed twice",
		run + "--depends-on x:ready":                   "invalid --depends-on",
		run + "--health-interval 1s":                   "the image has no HEALTHCHECK",
		run + "--health none --health-retries 1":       "disabled check",
		run + "--health exec:[]":                       "invalid --health",
		run + "--singleton --update-order start-first": "a singleton never",
		run + "--job --update-order stop-first":        "no rolling updates",
		update + "--update-order start-first":          "same volume",
		update + "--health-timeout -1s":                "invalid health check timeout",
		"volume rename data other":                     "app p",
	} {
		if r := runArgon(a.dir, "", strings.Fields(command)...); r.code == 0 || !strings.Contains(r.err, want) {
			t.Errorf("%s: exit code %d, %q; want an error with %q", command, r.code, r.err, want)
		}
	}
	a.argon("", strings.Fields(update+`--health exec:["/probe","-q"] --health-restart=false --remove-depends-on q --depends-on db`)...)
	shown := runArgon(a.dir, "", "app", "show", "p").out
	for _, want := range []string{"exec:/probe -q, retries 5, no restart", "  db:started", "auto (stop-first)"} {
		if !strings.Contains(shown, want) {
			t.Errorf("app show lacks %q:\n%s", want, shown)
		}
	}
}
