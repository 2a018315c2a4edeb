package wireguard

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/argon-cluster/argon/internal/network/layout"
)

func newKey(t *testing.T) wgtypes.Key {
	t.Helper()
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// apply simulates applying a configuration to a device.
func apply(d *wgtypes.Device, c *wgtypes.Config) {
	if c.PrivateKey != nil {
		d.PrivateKey = *c.PrivateKey
	}
	if c.ListenPort != nil {
		d.ListenPort = *c.ListenPort
	}
	for _, p := range c.Peers {
		var rest []wgtypes.Peer
		for _, h := range d.Peers {
			if h.PublicKey != p.PublicKey {
				rest = append(rest, h)
			}
		}
		if d.Peers = rest; !p.Remove {
			d.Peers = append(d.Peers, wgtypes.Peer{
				PublicKey: p.PublicKey, Endpoint: p.Endpoint, AllowedIPs: p.AllowedIPs, PersistentKeepaliveInterval: *p.PersistentKeepaliveInterval,
			})
		}
	}
}

// TestChanges checks that a device receives only the changes to its configuration.
func TestChanges(t *testing.T) {
	key := newKey(t)
	peer := func(at string) layout.Peer {
		return layout.Peer{Key: newKey(t).PublicKey().String(), Address: netip.MustParseAddr(at), Inner: layout.InnerAddress(at)}
	}
	a, b, c := peer("192.0.2.1"), peer("2001:db8::2"), peer("192.0.2.3")
	moved, renewed := a, b
	moved.Address, renewed.Key = netip.MustParseAddr("192.0.2.9"), newKey(t).PublicKey().String()
	d := &wgtypes.Device{}
	for _, tt := range []struct {
		what   string
		wanted []layout.Peer
		told   int // the number of peer updates
	}{
		{"first peer", []layout.Peer{a}, 1},
		{"another", []layout.Peer{a, b}, 1},
		{"peer replaced", []layout.Peer{c, b}, 2},
		{"peer returns", []layout.Peer{c, b, a}, 1},
		{"address changes", []layout.Peer{c, b, moved}, 1},
		{"key changes", []layout.Peer{c, renewed, moved}, 2},
		{"none", nil, 3},
	} {
		config, err := changes(d, key, tt.wanted)
		if err != nil || config == nil || len(config.Peers) != tt.told {
			t.Fatalf("%s: got config %+v, %v; want %d peers", tt.what, config, err, tt.told)
		}
		apply(d, config)
		if again, err := changes(d, key, tt.wanted); again != nil || err != nil {
			t.Errorf("%s: got further changes %+v, %v; want none", tt.what, again, err)
		}
		if len(d.Peers) != len(tt.wanted) || d.PrivateKey != key || d.ListenPort != layout.WireGuardPort {
			t.Errorf("%s: unexpected device state %+v", tt.what, d)
		}
	}
	a.Key = "nonsense"
	if _, err := changes(d, key, []layout.Peer{a}); err == nil || !strings.Contains(err.Error(), "192.0.2.1") {
		t.Errorf("invalid key: unexpected error %v", err)
	}
	if list := peers([]layout.Network{{Peers: []layout.Peer{b, c}}, {}, {Peers: []layout.Peer{c}}}); len(list) != 2 {
		t.Errorf("peers() = %v, want 2 distinct peers", list)
	}
}

// TestKey checks that the key is generated once, and is readable only by its owner.
func TestKey(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key")
	first, err := Key(path)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := Key(path); again != first || err != nil {
		t.Errorf("second call returned a different key, err = %v", err)
	}
	if st, err := os.Stat(path); err != nil || st.Mode() != 0o600 {
		t.Errorf("key file mode = %v, err = %v", st.Mode(), err)
	}
	for _, text := range []string{"", "nonsense\n"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Key(path); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("key file with %q: unexpected error %v", text, err)
		}
	}
}
