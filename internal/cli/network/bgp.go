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

// peerFlags configures the BGP peer to which floating IPs are announced.
type peerFlags struct {
	address, as, password string
	hops                  uint8
}

func addPeerFlags(cmd *cobra.Command) *peerFlags {
	f := &peerFlags{}
	cmd.Flags().StringVar(&f.address, "bgp-peer", "",
		"`ADDRESS` of the router to announce floating IPs to over BGP (see argon floating-ip)")
	cmd.Flags().StringVar(&f.as, "bgp-as", "",
		"AS number of the servers, and of the BGP peer if it differs, as `LOCAL[:PEER]`, such as 64512:64513")
	cmd.Flags().StringVar(&f.password, "bgp-password", "", "`FILE` with the BGP session's TCP MD5 password")
	cmd.Flags().Uint8Var(&f.hops, "bgp-hops", 0, "maximum number of `HOPS` to the BGP peer (default: directly connected)")
	completion.Files(cmd, "bgp-password")
	return f
}

// parse returns the BGP peer that the flags describe, or nil if there is none.
func (f *peerFlags) parse() (*argonv1.BgpPeer, error) {
	if *f == (peerFlags{}) || f.address == noneValue {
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
			return nil, fmt.Errorf("invalid --bgp-as %q (want the AS numbers as LOCAL or LOCAL:PEER, such as 64512:64513)", f.as)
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
