package hostmount

import (
	"strings"
	"testing"
)

func TestFstabEntry(t *testing.T) {
	const others = "# /srv/home is a share\n/dev/sda1 / ext4 defaults 0 1\n/dev/sdb1 /data/ xfs defaults 0 2"
	once, err := withEntry(others, "home", "/srv/home")
	if err != nil || !strings.HasPrefix(once, others+"\nhome /srv/home argon ") {
		t.Fatalf("adding an entry: got %q, %v", once, err)
	}
	if twice, err := withEntry(once, "home", "/srv/home"); err != nil || twice != once {
		t.Errorf("adding the entry again: got %q, %v", twice, err)
	}
	if got := withoutEntry(once, "home", "/srv/home"); got != others+"\n" {
		t.Errorf("removing the entry: got %q", got)
	}
	if _, err := withEntry(others, "home", "/data"); err == nil {
		t.Error("an entry was added for the path of another file system")
	}
}
