package cli

import (
	"strings"
	"testing"
)

// Filter flags are sent to the server.
func TestListFilters(t *testing.T) {
	f := &fakeAPI{}
	dir := serveFake(t, f)
	r := runArgon(dir, "", strings.Fields("machine ls --on s2 --state running,paused --state failed --label team=shop --prefix w")...)
	req := f.listed
	if r.code != 0 || req.GetFilter()["status.server_name"] != "s2" || req.GetNamePrefix() != "w" || req.GetSelector()["team"] != "shop" ||
		req.GetFilter()["status.state"] != "running,paused,failed" {
		t.Errorf("%+v: request %v", r, req)
	}
	if r := runArgon(dir, "", "machine", "ls", "--state", "gone"); r.code != 2 || !strings.Contains(r.err, `invalid value "gone" (want one of pending, starting, running`) {
		t.Errorf("unknown state: %+v", r)
	}
}
