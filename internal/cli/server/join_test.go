package server

import (
	"strings"
	"testing"
)

func TestHostNameIsAName(t *testing.T) {
	name := hostName()
	if name == "" || len(name) > 63 || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-") != "" {
		t.Errorf("%q is not a valid server name", name)
	}
}
