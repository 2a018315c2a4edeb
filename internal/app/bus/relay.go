package bus

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"
)

// relayBuffer is the read buffer of a connection, and the maximum length of its CONNECT line.
const relayBuffer = 32 << 10

const lingerTimeout = 5 * time.Second

var errNoConnect = errors.New("invalid NATS handshake: the first line is not a CONNECT message")

// connectOptions are the fields of a CONNECT line.
type connectOptions map[string]any

// splice copies from upstream to the client while the send callback copies in the other direction.
// When either direction or ctx ends, splice closes both connections and returns the callback's
// error. If upstream can be half-closed, it first gets lingerTimeout to read all input and to finish its output.
func splice(ctx context.Context, client, upstream io.ReadWriteCloser, send func() error) error {
	closeBoth := func() { _ = client.Close(); _ = upstream.Close() }
	defer context.AfterFunc(ctx, closeBoth)()
	var receiving sync.WaitGroup
	defer receiving.Wait()
	defer closeBoth()
	receiving.Go(func() {
		defer closeBoth()
		_, _ = io.Copy(client, upstream)
	})
	err := send()
	if half, ok := upstream.(interface{ CloseWrite() error }); ok && half.CloseWrite() == nil {
		defer time.AfterFunc(lingerTimeout, closeBoth).Stop()
		receiving.Wait()
	}
	if !errors.Is(err, net.ErrClosed) && !errors.Is(err, io.ErrClosedPipe) {
		return err
	}
	return nil
}

// relay connects a client to the nats-server. authenticate adds credentials to the first CONNECT, and copyRest copies what follows.
func relay(
	ctx context.Context, client, nats io.ReadWriteCloser, authenticate func(connectOptions), copyRest func(io.Writer, *bufio.Reader) error,
) error {
	return splice(ctx, client, nats, func() error {
		input := bufio.NewReaderSize(client, relayBuffer)
		line, err := input.ReadSlice('\n')
		if err != nil {
			return fmt.Errorf("read CONNECT from the NATS client: %w", err)
		}
		if line, err = rewriteConnect(line, authenticate); err != nil {
			return err
		}
		if _, err := nats.Write(line); err != nil {
			return err
		}
		return copyRest(nats, input)
	})
}

func rewriteConnect(line []byte, rewrite func(connectOptions)) ([]byte, error) {
	verb, rest, _ := bytes.Cut(bytes.TrimSpace(line), []byte(" "))
	var options connectOptions
	if !bytes.EqualFold(verb, []byte("CONNECT")) || json.Unmarshal(rest, &options) != nil || options == nil {
		return nil, errNoConnect
	}
	rewrite(options)
	text, err := json.Marshal(options)
	if err != nil {
		return nil, errNoConnect
	}
	return fmt.Appendf(nil, "CONNECT %s\r\n", text), nil
}

// asClient returns a function that rewrites a container's CONNECT options, so that the container is
// authenticated as the given account. The function keeps only the options that are known to be
// harmless. Overwriting "user" would not be enough, because encoding/json also accepts other
// spellings of that key.
func (b *broker) asClient(accountKey string) func(connectOptions) {
	harmless := []string{"verbose", "pedantic", "echo", "name", "lang", "version", "protocol", "headers", "no_responders"}
	return func(o connectOptions) {
		maps.DeleteFunc(o, func(name string, _ any) bool { return !slices.Contains(harmless, name) })
		o["user"], o["pass"] = accountKey, password(b.secret, accountKey)
	}
}

// asLeaf is like asClient, for the CONNECT options of a bus. It keeps the user, so that a link fails if the bus's nats-server
// meant it for another account.
func (b *broker) asLeaf(accountKey string) func(connectOptions) {
	return func(o connectOptions) {
		delete(o, "auth_token")
		delete(o, "tls_required")
		o["pass"] = password(b.secret, accountKey)
	}
}
