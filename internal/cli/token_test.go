package cli

import (
	"slices"
	"testing"
)

func TestTokenCreateServerCount(t *testing.T) {
	f := &fakeAPI{}
	dir := serveFake(t, f)
	if r := runArgon(dir, "", "token", "create", "--servers", "2", "--ttl", "10m"); r.code != 0 || r.out != "argon1.x\n" {
		t.Errorf("%+v", r)
	}
	if want := []string{"a token for 2 servers and 10m0s"}; !slices.Equal(f.asked, want) {
		t.Errorf("requests %q, want %q", f.asked, want)
	}
}
