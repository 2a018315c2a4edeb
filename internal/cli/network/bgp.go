package network

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/completion"
)

// peerFlags say which router is told by BGP of addresses that follow machines.
type peerFlags struct {
	address, as, password string
	hops                  uint8
}

// peerFields are what each flag says of a network; see networkSetCommand.
var peerFields = map[string][]string{
	"bgp-peer":     {"bridged.bgp_peer.address"},
	"bgp-as":       {"bridged.bgp_peer.as", "bridged.bgp_peer.own_as"},
	"bgp-password": {"bridged.bgp_peer.password"},
	"bgp-hops":     {"bridged.bgp_peer.hops"},
}

func addPeer(cmd *cobra.Command) *peerFlags {
	f := &peerFlags{}
	cmd.Flags().StringVar(&f.address, "bgp-peer", "", "the `ADDRESS` of the router there that is told by BGP which server answers for an address (see argon floating-ip)")
	cmd.Flags().StringVar(&f.as, "bgp-as", "", "the AS of the servers, `AS[:AS]`, and that of the BGP peer if it is another, such as 64512:64513")
	cmd.Flags().StringVar(&f.password, "bgp-password", "", "`FILE` with the password that the BGP peer knows, too (TCP MD5)")
	cmd.Flags().Uint8Var(&f.hops, "bgp-hops", 0, "the BGP peer may be so many `HOPS` away (default: it is in that network)")
	completion.Files(cmd, "bgp-password")
	return f
}

// parse reads them; nil: there is no such router.
func (f *peerFlags) parse() (*argonv1.BgpPeer, error) {
	if *f == (peerFlags{}) || f.address == notAny {
		return nil, nil
	}
	p := &argonv1.BgpPeer{Address: f.address, Hops: uint32(f.hops)}
	password, err := cliflag.ReadSmallFile("--bgp-password", f.password)
	if err != nil {
		return nil, err
	}
	p.Password = strings.TrimRight(string(password), "\r\n")
	if f.as == "" {
		return p, nil
	}
	own, its, other := strings.Cut(f.as, ":")
	if !other {
		its = own
	}
	for as, text := range map[*uint32]string{&p.OwnAs: own, &p.As: its} {
		n, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return nil, fmt.Errorf("--bgp-as %q: write it like 64512, or 64512:64513", f.as)
		}
		*as = uint32(n)
	}
	return p, nil
}

func peerText(p *argonv1.BgpPeer) string {
	if p == nil {
		return "-"
	}
	text := fmt.Sprintf("%s, AS %d (servers: AS %d)", p.GetAddress(), p.GetAs(), p.GetOwnAs())
	if p.GetHops() > 0 {
		text += fmt.Sprintf(", up to %d hops away", p.GetHops())
	}
	return text
}
