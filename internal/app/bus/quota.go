package bus

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"
)

// Limits on the streams and consumers of one account, which a bus keeps in memory.
const (
	// streamsPerUnit and consumersPerUnit limit the streams and consumers that an account may
	// create. Both limits scale with the bus's Go memory limit, and apply per memoryUnit. A bus
	// with 256 MiB has one memoryUnit.
	streamsPerUnit, consumersPerUnit = 64, 256
	memoryUnit                       = 200 << 20
	// subjectsPerUnit and idBytesPerUnit limit the memory that stored messages use; see budget.
	subjectsPerUnit, idBytesPerUnit = 100_000, 16 << 20
	// outputBytesPerUnit limits the deliveries that JetStream has loaded and not yet sent.
	outputBytesPerUnit = 64 << 20
	// maxAckPending and maxWaiting limit a consumer's unacknowledged messages and pull requests.
	maxAckPending, maxWaiting = 4096, 512
	// maxDefinitionBytes limits the request that defines a stream or consumer, with its headers.
	maxDefinitionBytes = 16 << 10
	// maxDefinitionTokens limits the total number of tokens in all subjects of a stream or consumer
	// definition, because the nats-server allocates a tree node for each token.
	maxDefinitionTokens = 256
	maxSources          = 32
	// maxAPISubjectBytes keeps a forwarded request below the nats-server's limit on a protocol line.
	maxAPISubjectBytes = 2048
)

var errAckPending = fmt.Errorf("max_ack_pending must be between 1 and %d", maxAckPending)

// quota holds the resource limits of one account.
type quota struct {
	streams, consumers, subjects, idBytes, outputBytes int
	storageBytes                                       uint64
}

// quotaFor returns the per-account quota for a bus that has the given Go memory limit.
func quotaFor(memory, storageBytes int64) quota {
	units := 1
	if memory != math.MaxInt64 { // MaxInt64 means that no limit is set
		units = max(1, int(memory/memoryUnit))
	}
	return quota{
		units * streamsPerUnit, units * consumersPerUnit, units * subjectsPerUnit, units * idBytesPerUnit,
		units * outputBytesPerUnit, uint64(storageBytes),
	}
}

// definition identifies the stream or consumer that a request creates or updates.
type definition struct {
	stream     string
	isConsumer bool
	// consumer is the consumer's name. It is empty if the request leaves the choice of name to the
	// nats-server.
	consumer string
}

// checkDefinition checks the size of a request. The subject has no "$JS.API." prefix.
func checkDefinition(subject string, body []byte) (definition, error) {
	tokens := strings.Split(strings.Replace(subject, "CONSUMER.DURABLE.CREATE.", "CONSUMER.CREATE.", 1), ".")
	switch {
	case len(subject) > maxAPISubjectBytes || len(tokens) < 3:
		return definition{}, fmt.Errorf("the request's subject is invalid or longer than %d bytes", maxAPISubjectBytes)
	case tokens[0] == "CONSUMER":
		return checkConsumer(tokens[2], tokens[3:], body)
	case tokens[1] == "RESTORE": // a snapshot contains definitions that cannot be checked here
		return definition{}, errors.New("a message bus does not restore stream snapshots; create the stream and publish its messages")
	case tokens[1] == "SNAPSHOT": // each takes megabytes of memory
		return definition{}, errors.New("a message bus does not take stream snapshots; back up the bus instead")
	}
	var config server.StreamConfig
	if err := json.Unmarshal(body, &config); err != nil {
		return definition{}, fmt.Errorf("parse stream definition: %w", err)
	}
	if len(config.Sources) > maxSources {
		return definition{}, fmt.Errorf("a stream may have at most %d sources", maxSources)
	}
	config.Description = ""
	return definition{stream: tokens[2]}, cmp.Or(checkTokens(config.Subjects), checkStream(config), checkNames("", reflect.ValueOf(config)))
}

// checkStream rejects stream settings that would let a stream bypass the limits on messages.
func checkStream(config server.StreamConfig) error {
	if n := config.ConsumerLimits.MaxAckPending; n < 0 || n > maxAckPending { // the stream's consumers inherit this limit
		return errAckPending
	}
	if config.AllowAtomicPublish || config.AllowBatchPublish || config.AllowMsgSchedules {
		return errors.New("a message bus supports neither batch publishing nor message schedules")
	}
	for _, subject := range config.Subjects {
		if config.NoAck && server.SubjectsCollide(subject, "$JS.>") || strings.HasPrefix(subject, "$JS.") ||
			strings.HasPrefix(subject, "$JSC.") {
			return fmt.Errorf("subject %q overlaps with JetStream's own subjects", subject)
		}
	}
	var transforms []server.SubjectTransformConfig
	if config.SubjectTransform != nil {
		transforms = append(transforms, *config.SubjectTransform)
	}
	for _, source := range append(config.Sources, config.Mirror) {
		if source == nil {
			continue
		}
		if err := checkSource(source); err != nil {
			return err
		}
		transforms = append(transforms, source.SubjectTransforms...)
	}
	if config.RePublish != nil {
		transforms = append(transforms, server.SubjectTransformConfig{Destination: config.RePublish.Destination})
	}
	if slices.ContainsFunc(transforms, func(t server.SubjectTransformConfig) bool { return len(t.Destination) > maxSubjectBytes }) {
		return fmt.Errorf("the destination of a subject transform may have at most %d bytes", maxSubjectBytes)
	}
	return nil
}

// busAPI matches the API prefix of a bus.
var busAPI = regexp.MustCompile(`^\$JS\.[\w-]+\.API$`)

// checkSource limits the requests that a stream makes to its source. The nats-server builds their subject from these fields.
func checkSource(source *server.StreamSource) error {
	if strings.ContainsAny(source.Name, ".*>") {
		return fmt.Errorf("invalid stream name %q", source.Name)
	}
	if e := source.External; e != nil && !busAPI.MatchString(e.ApiPrefix) {
		return fmt.Errorf("invalid external API %q (want $JS.BUS.API)", e.ApiPrefix)
	}
	return nil
}

// transformFunction matches a token in the destination of a subject transform that may contain spaces, as in {{ partition(3, 1) }}.
var transformFunction = regexp.MustCompile(`^\{\{ *\w+ *\([\w ,-]*\) *\}\}$`)

// checkNames rejects whitespace and control characters in all strings of a definition. Most are names or subjects, and the
// nats-server writes some of them into its protocol unchecked. The caller must clear the description.
func checkNames(field string, v reflect.Value) (err error) {
	switch v.Kind() {
	case reflect.Pointer:
		return checkNames(field, v.Elem())
	case reflect.Struct:
		for i := range v.NumField() {
			err = cmp.Or(err, checkNames(v.Type().Field(i).Name, v.Field(i)))
		}
	case reflect.Slice:
		for i := range v.Len() {
			err = cmp.Or(err, checkNames(field, v.Index(i)))
		}
	case reflect.String:
		for token := range strings.SplitSeq(v.String(), ".") {
			isFunction := field == "Destination" && transformFunction.MatchString(token)
			if !isFunction && strings.ContainsFunc(token, isUnsafe) {
				return fmt.Errorf("invalid name or subject %.100q: it has whitespace or a control character", v.String())
			}
		}
	default: // The only maps hold metadata.
	}
	return err
}

// checkConsumer checks a consumer's definition. rest is the request's subject after the stream name.
func checkConsumer(stream string, rest []string, body []byte) (definition, error) {
	var request server.CreateConsumerRequest
	if err := json.Unmarshal(body, &request); err != nil {
		return definition{}, fmt.Errorf("parse consumer definition: %w", err)
	}
	d, config := definition{stream: stream, isConsumer: true}, request.Config
	switch {
	case config.AckPolicy != server.AckNone && (config.MaxAckPending < 0 || config.MaxAckPending > maxAckPending):
		return d, errAckPending
	case config.MaxWaiting > maxWaiting:
		return d, fmt.Errorf("max_waiting may be at most %d", maxWaiting)
	case len(config.DeliverSubject) > maxSubjectBytes:
		return d, fmt.Errorf("the deliver subject may have at most %d bytes", maxSubjectBytes)
	}
	if len(rest) > 0 && rest[0] == cmp.Or(config.Durable, config.Name) && !config.Direct && !config.Sourcing {
		d.consumer = rest[0]
	}
	request.Config.Description = ""
	subjects := append(config.FilterSubjects, config.FilterSubject, config.DeliverSubject)
	return d, cmp.Or(checkTokens(subjects), checkNames("", reflect.ValueOf(request)))
}

func checkTokens(subjects []string) error {
	n := 0
	for _, subject := range subjects {
		if subject != "" {
			n += strings.Count(subject, ".") + 1
		}
	}
	if n > maxDefinitionTokens {
		return fmt.Errorf("the subjects have %d tokens in total, and the limit is %d; use wildcards", n, maxDefinitionTokens)
	}
	return nil
}

// check returns an error if creating the stream or consumer d would exceed the account's quota.
// inFlight holds the account's unanswered requests.
//
// The nats-server's own consumer limit is unsuitable for two reasons. It applies per stream and not
// per account. It also exempts consumers that a client marks as direct.
func (q quota) check(s *server.Server, accountKey string, d definition, inFlight []definition) error {
	account, err := s.LookupAccount(accountKey)
	if err != nil {
		return fmt.Errorf("look up NATS account: %w", err)
	}
	usage := account.JetStreamUsage()
	kind, used, limit := "streams", usage.Streams, q.streams
	if d.isConsumer {
		kind, used, limit = "consumers", usage.Consumers, q.consumers
	}
	seen := map[definition]bool{d: true}
	for _, other := range inFlight {
		if other.isConsumer == d.isConsumer && (!seen[other] || other.isConsumer && other.consumer == "") {
			seen[other] = true
			used++
		}
	}
	if used < limit || exists(s, accountKey, d) {
		return nil
	}
	return fmt.Errorf("an app may have at most %d %s on this bus; delete some, or give the bus more memory", limit, kind)
}

func exists(s *server.Server, accountKey string, d definition) bool {
	account, err := s.JszAccount(&server.JSzOptions{Account: accountKey, Streams: true, Consumer: d.consumer != ""})
	return err == nil && slices.ContainsFunc(account.Streams, func(stream server.StreamDetail) bool {
		return stream.Name == d.stream && (!d.isConsumer ||
			slices.ContainsFunc(stream.Consumer, func(c *server.ConsumerInfo) bool { return c.Name == d.consumer }))
	})
}
