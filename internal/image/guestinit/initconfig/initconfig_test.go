package initconfig_test

import (
	"reflect"
	"testing"

	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

func TestWith(t *testing.T) {
	const path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	image := initconfig.Order{Command: []string{"db"}, Arguments: []string{"serve"}, Env: []string{"A=1", "B=1"}, User: "7", WorkDir: "/data", StopSignal: "SIGINT"}
	for name, c := range map[string]struct{ user, want initconfig.Order }{
		"nothing": {initconfig.Order{}, initconfig.Order{Command: []string{"db"}, Arguments: []string{"serve"}, Env: []string{path, "A=1", "B=1"}, User: "7", WorkDir: "/data", StopSignal: "SIGINT"}},
		"arguments": {
			initconfig.Order{Arguments: []string{"check"}, Env: []string{"B=2", "PATH=/bin"}, User: "8:9"},
			initconfig.Order{Command: []string{"db"}, Arguments: []string{"check"}, Env: []string{"A=1", "B=2", "PATH=/bin"}, User: "8:9", WorkDir: "/data", StopSignal: "SIGINT"},
		},
		"a command": {
			initconfig.Order{Command: []string{"sh"}, WorkDir: "/"},
			initconfig.Order{Command: []string{"sh"}, Env: []string{path, "A=1", "B=1"}, User: "7", WorkDir: "/", StopSignal: "SIGINT"},
		},
	} {
		if got := image.With(c.user); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
	if args, err := (initconfig.Order{}).With(initconfig.Order{}).Args(); err == nil {
		t.Errorf("Args() of an empty configuration = %q, want an error", args)
	}
}

// A configuration round-trips through user data, and cloud-init's own user data yields an empty
// one.
func TestUserData(t *testing.T) {
	said := initconfig.Order{Arguments: []string{"a b", "ü\n"}, Env: []string{"X=#cloud-config"}}
	data, err := said.UserData()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := initconfig.FromUserData(data); err != nil || !reflect.DeepEqual(got, said) {
		t.Errorf("got %+v, %v", got, err)
	}
	if got, err := initconfig.FromUserData([]byte("#cloud-config\n{}\n")); err != nil || !reflect.DeepEqual(got, initconfig.Order{}) {
		t.Errorf("cloud-config data decoded as %+v, %v", got, err)
	}
	if _, err := initconfig.FromUserData(data[:len(data)-1]); err == nil {
		t.Error("accepted truncated user data")
	}
}
