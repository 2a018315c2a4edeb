package p2v

import (
	"fmt"
	"net"
	"strings"
	"testing"
)

var interfaces = []struct{ text, devices, want string }{
	{`1: lo: <LOOPBACK,UP>
    link/loopback 00:00:00:00:00:00
    inet 127.0.0.1/8 scope host lo
2: eno1: <UP> master br0
    link/ether 00:25:90:00:00:01 brd ff:ff:ff:ff:ff:ff
3: eno2: <DOWN>
    link/ether 00:25:90:00:00:02 brd ff:ff:ff:ff:ff:ff
4: docker0: <UP>
    link/ether 02:42:00:00:00:03 brd ff:ff:ff:ff:ff:ff
    inet 172.17.0.1/16
5: br0: <UP>
    link/ether 00:25:90:00:00:01 brd ff:ff:ff:ff:ff:ff
    inet 192.0.2.7/24 brd 192.0.2.255
    inet6 2001:db8::7/64 scope global
    inet6 fe80::1/64 scope link`, "eno1 eno2", "[{00:25:90:00:00:01 [192.0.2.7 2001:db8::7]} {00:25:90:00:00:02 []}]"},
	{"eth0  Link encap:Ethernet  HWaddr 00:0C:29:00:00:01\n  inet addr:192.0.2.7  Bcast:192.0.2.255", "", "[{00:0c:29:00:00:01 [192.0.2.7]}]"},
	{"bge0: flags=1<UP>\n\tinet 192.0.2.7 netmask ffffff00\n\tether 0:3:ba:1:2:3\nbge0:1: flags=1<UP>\n\tinet 192.0.2.8", "", "[{00:03:ba:01:02:03 [192.0.2.7 192.0.2.8]}]"},
}

func TestNICs(t *testing.T) {
	for _, c := range interfaces {
		if got := fmt.Sprint(readNICs(strings.Split(c.text, "\n"), strings.Fields(c.devices))); got != c.want {
			t.Errorf("%s, want %s", got, c.want)
		}
	}
}

func FuzzNICs(f *testing.F) {
	for _, c := range interfaces {
		f.Add(c.text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, nic := range readNICs(strings.Split(text, "\n"), nil) {
			if _, err := net.ParseMAC(nic.MAC); err != nil {
				t.Error(err)
			}
		}
	})
}
