package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func PrintCreated(sess *session.Session, res *argonv1.InitResponse) {
	fmt.Fprintf(sess.Out, "cluster %s created with first server %s\n", res.GetCluster().GetName(), res.GetServer().GetMeta().GetName())
	fmt.Fprintln(sess.Out, "to add a server, run `argon token create` and run the printed command on that server")
}

func WholeHours(d time.Duration) (*durationpb.Duration, error) {
	if d < 0 || d%time.Hour != 0 {
		return nil, errors.New("not a whole number of hours")
	}
	return durationpb.New(d), nil
}

func PrintJoined(sess *session.Session, res *argonv1.JoinResponse) {
	fmt.Fprintf(sess.Out, "server %s joined cluster %s\n", res.GetServer().GetMeta().GetName(), res.GetCluster().GetName())
}

// ReadToken returns the given token, or reads it from standard input if it is "-".
func ReadToken(ctx context.Context, sess *session.Session, given string) (string, error) {
	if given != "-" {
		return given, nil
	}
	if output.IsTerminal(sess.In) {
		fmt.Fprint(sess.Err, "token: ")
	}
	token, err := confirm.ReadLine(ctx, sess.In)
	if err != nil {
		return "", fmt.Errorf("join: read token from standard input: %w", err)
	}
	if token == "" {
		return "", errors.New("join: no token on standard input: create one with `argon token create`")
	}
	return token, nil
}

// AddJoinFlags adds the flags with which `argon init` and `argon join` describe this server.
func AddJoinFlags(cmd *cobra.Command, name, zone, address, data *string, witness *bool) {
	cmd.Flags().StringVar(address, "address", "", "IP address or hostname at which other servers reach this one (default: autodetected)")
	cmd.Flags().StringVar(data, "data-address", "", "IP address of this server on a second network, for volume data and redundancy")
	AddNameFlag(cmd, name, "name of this server")
	cmd.Flags().StringVar(zone, "zone", "",
		"zone (failure domain) of this server, such as a rack; a volume's replicas are spread over zones")
	cmd.Flags().BoolVar(witness, "witness", false,
		"make this server a witness, which counts for quorum but stores no volumes and runs no machines")
}

// AddNameFlag adds a --name flag that defaults to the hostname.
func AddNameFlag(cmd *cobra.Command, name *string, usage string) {
	cmd.Flags().StringVar(name, "name", hostName(), usage+" (default: the hostname)")
	cmd.Flags().Lookup("name").DefValue = "" // Keeps this host's name out of the generated reference.
}

// hostName returns the hostname, converted to a valid server name.
func hostName() string {
	host, err := os.Hostname()
	if err != nil {
		return "s1"
	}
	host, _, _ = strings.Cut(host, ".")
	return cmp.Or(record.NameFrom(host), "s1")
}
