package bus

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
)

// Subjects in the bus's system account, which apps cannot reach.
const (
	apiPrefix       = "$JS.API."
	uncheckedPrefix = "argon.unchecked."
	checkedPrefix   = "argon.checked."
	responsePrefix  = "argon.response."
)

const (
	// maxInFlight is the maximum number of stream or consumer definition requests that one account
	// may have waiting for a response.
	maxInFlight = 512
	// responseTimeout is the time after which an unanswered request is forgotten.
	responseTimeout = time.Minute
)

// divertDefinitions adds subject mappings that redirect stream and consumer definition requests to
// a validator (see guard). Only the system account needs the mappings, because every JetStream API
// request passes through that account. This includes the requests of stream mirrors and sources.
func divertDefinitions(system *jwt.AccountClaims) {
	for _, api := range []string{
		"STREAM.CREATE.>", "STREAM.UPDATE.>", "STREAM.RESTORE.>", "STREAM.SNAPSHOT.>",
		"CONSUMER.CREATE.>", "CONSUMER.DURABLE.CREATE.>",
	} {
		system.AddMapping(jwt.Subject(apiPrefix+api), jwt.WeightedMapping{Subject: jwt.Subject(uncheckedPrefix + api)})
	}
	system.AddMapping(checkedPrefix+">", jwt.WeightedMapping{Subject: apiPrefix + ">"})
}

// guardAuth authenticates the guard, which validates stream and consumer definitions, as a client
// of the system account. The guard is a bus's only client, because a bus has no client port.
type guardAuth struct{ bus *bus }

// Check implements server.Authentication.
func (a guardAuth) Check(c server.ClientAuthentication) bool {
	c.RegisterUser(&server.User{Account: a.bus.nats.SystemAccount()})
	return true
}

// guard checks stream and consumer definitions before JetStream sees them. It does not use a NATS
// client library, because it must forward headers unchanged. The headers name the account, and a
// library might parse them differently than the nats-server does.
type guard struct {
	nats  *server.Server
	quota quota
	conn  net.Conn
	input *bufio.Reader
	// secret starts the IDs of the guard's subscriptions. The nats-server copies some text from apps into its output
	// unchecked, so an app could otherwise forge a message, with the header that names the account.
	secret string
	// inFlight holds the forwarded requests, keyed by response subject.
	inFlight map[string]forwarded
	lastID   uint64
}

type forwarded struct {
	definition
	account, reply string
	sent           time.Time
}

type message struct {
	subject, reply string
	header, body   []byte
}

// run serves one connection until it fails or ctx ends. It calls ready once it is subscribed.
func (g *guard) run(ctx context.Context, ready func()) error {
	conn, err := g.nats.InProcessConn()
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	g.conn, g.input = conn, bufio.NewReader(conn)
	if _, err := g.input.ReadString('\n'); err != nil { // Skip the INFO line with which a NATS server greets each client.
		return err
	}
	g.secret = rand.Text()
	hello := fmt.Sprintf(`CONNECT {"verbose":false,"pedantic":false,"headers":true}`+"\r\nSUB %s> %s1\r\nSUB %s> %[2]s2\r\nPING\r\n",
		uncheckedPrefix, g.secret, responsePrefix)
	for _, err = io.WriteString(conn, hello); err == nil; {
		err = g.next(ready)
	}
	return err
}

// next handles one operation from the nats-server.
func (g *guard) next(ready func()) error {
	line, err := g.input.ReadString('\n')
	if err != nil {
		return err
	}
	switch verb, args, _ := strings.Cut(strings.TrimSpace(line), " "); verb {
	case "PING":
		_, err = io.WriteString(g.conn, "PONG\r\n")
	case "PONG":
		ready()
	case "-ERR":
		err = errors.New(args)
	case "MSG", "HMSG":
		fields := strings.Split(args, " ")
		if len(fields) < 2 || !strings.HasPrefix(fields[1], g.secret) {
			return fmt.Errorf("forged message %.200q", line)
		}
		var m message
		if m, err = readMessage(g.input, fields, verb == "HMSG"); err == nil {
			err = g.handle(m)
		}
	}
	return err
}

// readMessage reads the payload after "SUBJECT SID [REPLY] [HEADER_SIZE] SIZE".
func readMessage(r io.Reader, args []string, hasHeader bool) (message, error) {
	if !hasHeader {
		args = append(args[:len(args)-1:len(args)-1], "0", args[len(args)-1])
	}
	if len(args) != 4 && len(args) != 5 {
		return message{}, fmt.Errorf("invalid message arguments %.200q", args)
	}
	headerSize, size, err := parseSizes(args)
	if err != nil {
		return message{}, err
	}
	data := make([]byte, size+2) // 2 bytes for the trailing CRLF
	m := message{subject: args[0], header: data[:headerSize], body: data[headerSize:size]}
	if len(args) == 5 {
		m.reply = args[2]
	}
	_, err = io.ReadFull(r, data)
	return m, err
}

func (g *guard) handle(m message) error {
	api, isRequest := strings.CutPrefix(m.subject, uncheckedPrefix)
	if !isRequest {
		request := g.inFlight[m.subject]
		delete(g.inFlight, m.subject)
		return g.publish(message{subject: request.reply, header: m.header, body: m.body})
	}
	request, err := g.admit(api, m)
	if err != nil {
		body, err := errorResponse(err)
		if err != nil {
			return err
		}
		return g.publish(message{subject: m.reply, body: body})
	}
	g.lastID++
	m.subject, m.reply = checkedPrefix+api, fmt.Sprint(responsePrefix, g.lastID)
	g.inFlight[m.reply] = request
	return g.publish(m)
}

// errorResponse encodes the reason for a refusal as a JetStream response.
func errorResponse(reason error) ([]byte, error) {
	refusal := server.ApiError{Code: http.StatusBadRequest, ErrCode: uint16(server.JSBadRequestErr), Description: reason.Error()}
	return json.Marshal(server.ApiResponse{Type: server.JSApiSystemResponseType, Error: &refusal})
}

// admit returns the reason for refusing a request, if there is one.
func (g *guard) admit(api string, m message) (forwarded, error) {
	if size := len(m.header) + len(m.body); size > maxDefinitionBytes {
		return forwarded{}, fmt.Errorf("the stream or consumer definition has %d bytes, and the limit is %d", size, maxDefinitionBytes)
	}
	account, err := requester(m.header)
	if err != nil {
		return forwarded{}, err
	}
	d, err := checkDefinition(api, m.body)
	if err != nil {
		return forwarded{}, err
	}
	now := time.Now()
	maps.DeleteFunc(g.inFlight, func(_ string, f forwarded) bool { return now.Sub(f.sent) > responseTimeout })
	var others []definition
	for _, f := range g.inFlight {
		if f.account == account {
			others = append(others, f.definition)
		}
	}
	if len(others) >= maxInFlight {
		return forwarded{}, fmt.Errorf("%d stream or consumer definitions are already in progress; try again later", maxInFlight)
	}
	return forwarded{d, account, m.reply, now}, g.quota.check(g.nats, account, d, others)
}

// requester returns the account that sent a JetStream API request. It reads the account from a
// header that the nats-server adds to each such request.
func requester(header []byte) (string, error) {
	_, value, _ := bytes.Cut(header, []byte(server.ClientInfoHdr+":"))
	value, _, _ = bytes.Cut(value, []byte("\r\n"))
	var client server.ClientInfo
	if bytes.Count(header, []byte(server.ClientInfoHdr)) != 1 || json.Unmarshal(value, &client) != nil {
		return "", fmt.Errorf("the header %s is reserved", server.ClientInfoHdr)
	}
	return cmp.Or(client.Service, client.Account), nil
}

// publish sends m. A message without a subject is dropped, because it is the response to a request
// that asked for no reply.
func (g *guard) publish(m message) (err error) {
	switch {
	case m.subject == "":
	case len(m.header) == 0:
		_, err = fmt.Fprintf(g.conn, "PUB %s %s %d\r\n%s\r\n", m.subject, m.reply, len(m.body), m.body)
	default:
		_, err = fmt.Fprintf(g.conn, "HPUB %s %s %d %d\r\n%s%s\r\n",
			m.subject, m.reply, len(m.header), len(m.header)+len(m.body), m.header, m.body)
	}
	return err
}
