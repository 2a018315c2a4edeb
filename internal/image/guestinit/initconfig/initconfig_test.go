package initconfig_test

import (
	"reflect"
	"testing"

	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

func TestWith(t *testing.T) {
	const path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	image := initconfig.Config{Command: []string{"db"}, Arguments: []string{"serve"}, Env: []string{"A=1", "B=1"}, User: "7", WorkDir: "/data", StopSignal: "SIGINT"}
	for name, c := range map[string]struct{ user, want initconfig.Config }{
		"nothing": {initconfig.Config{}, initconfig.Config{Command: []string{"db"}, Arguments: []string{"serve"}, Env: []string{path, "A=1", "B=1"}, User: "7", WorkDir: "/data", StopSignal: "SIGINT"}},
		"arguments": {
			initconfig.Config{Arguments: []string{"check"}, Env: []string{"B=2", "PATH=/bin"}, User: "8:9"},
			initconfig.Config{Command: []string{"db"}, Arguments: []string{"check"}, Env: []string{"A=1", "B=2", "PATH=/bin"}, User: "8:9", WorkDir: "/data", StopSignal: "SIGINT"},
		},
		"a command": {
			initconfig.Config{Command: []string{"sh"}, WorkDir: "/"},
			initconfig.Config{Command: []string{"sh"}, Env: []string{path, "A=1", "B=1"}, User: "7", WorkDir: "/", StopSignal: "SIGINT"},
		},
	} {
		if got := image.With(c.user); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
	if args, err := (initconfig.Config{}).With(initconfig.Config{}).Args(); err == nil {
		t.Errorf("Args() of an empty configuration = %q, want an error", args)
	}
}

// A Config survives encoding to user data and decoding again. User data that is meant for
// cloud-init itself decodes to an empty Config.
func TestUserData(t *testing.T) {
	want := initconfig.Config{Arguments: []string{"a b", "ü\n"}, Env: []string{"X=#cloud-config"}}
	data, err := want.UserData()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := initconfig.FromUserData(data); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
	if got, err := initconfig.FromUserData([]byte("#cloud-config\n{}\n")); err != nil || !reflect.DeepEqual(got, initconfig.Config{}) {
		t.Errorf("cloud-config data decoded as %+v, %v", got, err)
	}
	if _, err := initconfig.FromUserData(data[:len(data)-1]); err == nil {
		t.Error("accepted truncated user data")
	}
}
