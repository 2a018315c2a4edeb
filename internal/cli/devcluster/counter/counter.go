// Package counter reads the HTTP report of the counting guest (see test/guest). The demo and the
// tests use it to detect lost writes.
//
// The package only fetches and parses single reports. Comparing reports is up to the caller.
package counter

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Report is one report from the guest.
type Report struct {
	// Count is the highest counter value that the guest has written and fsynced. Found is the value
	// that was on the disk when the guest booted.
	Count, Found uint64
	// Boot is the guest's boot ID, which changes at every start.
	Boot string
	// Time is the guest's clock when it wrote Count, with a resolution of one second.
	Time time.Time
	// Stall is the longest time that the guest took to write and sync one counter value since it
	// booted, measured by the guest's clock. It is 0 if the report omits this value.
	Stall time.Duration
}

// Parse parses lines of the form "key value". The keys count, found, boot and time are required.
func Parse(body []byte) (Report, error) {
	values := make(map[string]string)
	for line := range strings.Lines(string(body)) {
		if word, value, ok := strings.Cut(strings.TrimSpace(line), " "); ok {
			values[word] = value
		}
	}
	count, errCount := strconv.ParseUint(values["count"], 10, 64)
	found, errFound := strconv.ParseUint(values["found"], 10, 64)
	seconds, errTime := strconv.ParseInt(values["time"], 10, 64)
	if errCount != nil || errFound != nil || errTime != nil || values["boot"] == "" {
		return Report{}, fmt.Errorf("invalid guest report: %q", body)
	}
	stall, errStall := strconv.ParseUint(cmp.Or(values["stall"], "0"), 10, 31)
	if errStall != nil {
		return Report{}, fmt.Errorf("invalid guest report: %q", body)
	}
	return Report{
		Count: count, Found: found, Boot: values["boot"], Time: time.Unix(seconds, 0), Stall: time.Duration(stall) * time.Millisecond,
	}, nil
}

// maxReport is the maximum size of a report in bytes.
const maxReport = 4096

// Fetch requests a report from the guest.
func Fetch(ctx context.Context, c *http.Client, url string) (Report, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return Report{}, err
	}
	res, err := c.Do(req)
	if err != nil {
		return Report{}, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(io.LimitReader(res.Body, maxReport))
	if err != nil {
		return Report{}, err
	}
	return Parse(body)
}
