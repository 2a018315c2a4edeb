package cephrecord

import (
	"fmt"
	"testing"
)

func TestParseMonitors(t *testing.T) {
	for monHost, want := range map[string]string{
		"192.0.2.1, 192.0.2.2:6789;192.0.2.3:4000":                   "[192.0.2.1:3300 192.0.2.2:3300 192.0.2.3:4000]",
		"[v2:192.0.2.1:3300/0,v1:192.0.2.1:6789/0] [192.0.2.2:3300]": "[192.0.2.1:3300 192.0.2.2:3300]",
		"[v2:[fd00::1]:4000,v1:[fd00::1]:4001],fd00::2 [fd00::3]":    "[[fd00::1]:4000 [fd00::2]:3300 [fd00::3]:3300]",
		"v1:192.0.2.1:4001":   "[]",
		"192.0.2.1,localhost": "[]",
	} {
		if got, err := ParseMonitors(monHost); fmt.Sprint(got) != want || (err == nil) != (len(got) > 0) {
			t.Errorf("ParseMonitors(%q) = %v, %v, want %s", monHost, got, err, want)
		}
	}
}
