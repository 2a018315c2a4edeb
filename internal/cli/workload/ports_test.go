package workload

import (
	"testing"
)

func TestPortSyntax(t *testing.T) {
	for spec, count := range map[string]int{
		"8080:80": 1, "127.0.0.1:8080:80": 1, "[::1]:5000-5009:6000-6009/udp,preserve-client-ip": 10,
		"1-3:1-2": 0, "3-1": 0, "1-2000": 0, "host:80:80": 0, "127.0.0.1::80": 0, "80:80,other": 0,
	} {
		ports, err := ParsePorts([]string{spec})
		if len(ports) != count || (err == nil) != (count > 0) || err == nil && FormatPorts(ports) != spec {
			t.Errorf("%s: got %q, %v; want %d ports", spec, FormatPorts(ports), err, count)
		}
	}
}
