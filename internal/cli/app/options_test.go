package app

import (
	"errors"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// editOptions applies the runtime flags of `app update` to c.
func editOptions(c *argonv1.Container, args ...string) error {
	var flags optionFlags
	var remove optionRemovals
	cmd := &cobra.Command{}
	flags.add(cmd)
	remove.add(cmd)
	return errors.Join(cmd.ParseFlags(args), remove.apply(c), flags.read(cmd.Flags().Changed, c))
}

func TestOptionFlags(t *testing.T) {
	c := &argonv1.Container{}
	for _, step := range []struct{ args, want string }{
		{"--init --cap-drop cap_kill --ulimit core=-1", "--init --cap-drop KILL --ulimit core=-1:-1"},
		{"--init=false --remove-cap-drop KILL --ulimit core=1:2 --sysctl a=b", "--sysctl a=b --ulimit core=1:2"},
		{"--remove-ulimit core --remove-sysctl a --add-host db:[::1] --add-host db=192.0.2.1", "--add-host db=::1 --add-host db=192.0.2.1"},
		{"--remove-host db --tmpfs /a:rw,nosuid,exec,uid=5,size=64m", "--tmpfs /a:size=64MiB,uid=5,exec"},
		{"--remove-tmpfs /a --device /dev/a:/dev/b:rwm --device /dev/c:r", "--device /dev/a:/dev/b --device /dev/c:r"},
	} {
		if err := editOptions(c, strings.Fields(step.args)...); err != nil || formatOptions(c) != step.want {
			t.Fatalf("%s: got %q, %v, want %q", step.args, formatOptions(c), err, step.want)
		}
	}
	for _, args := range []string{
		"--tmpfs /a:suid", "--tmpfs /a,size=1m", "--tmpfs /a:uid=x", "--ulimit core", "--sysctl a", "--add-host db",
		"--device /dev/a:w", "--env ARGON_TEST_UNSET", "--env-file /nonexistent", "--remove-dns ::1",
	} {
		if err := editOptions(c, strings.Fields(args)...); err == nil {
			t.Errorf("%s was accepted", args)
		}
	}
}

// FuzzListOptions checks that whatever a flag accepts is shown in a form that it accepts too.
func FuzzListOptions(f *testing.F) {
	for _, seed := range []string{"/a:mode=700,ro", "core=1", "/dev/a:/dev/b:r", "a:[::1]", ":mode=:"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, l := range listOptions {
			list := l.of(&argonv1.Container{})
			if list.add(l.flag, []string{text}) != nil || strings.Contains(text, "size=") { // sizes are shown rounded
				continue
			}
			if err := list.add(l.flag, list.values()); err != nil {
				t.Errorf("--%s %q: %v", l.flag, text, err)
			}
		}
	})
}
