package output

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
)

func Usage(used, of uint64) Cell {
	if of == 0 {
		return Plain("")
	}
	c := Plain(Bytes(used) + "/" + Bytes(of))
	if used > of/10*9 {
		c.Color = Yellow
	}
	return c
}

// Bytes formats a size with at most one decimal, such as 512MiB or 1.5GiB.
func Bytes(n uint64) string {
	if n < 1024 {
		return strconv.FormatUint(n, 10) + "B"
	}
	value, power := float64(n), -1
	for value >= 1024 && power < 5 {
		value /= 1024
		power++
	}
	text := strings.TrimSuffix(strconv.FormatFloat(value, 'f', 1, 64), ".0")
	return text + string("KMGTPE"[power]) + "iB"
}

// Age formats the time since t in a single unit, such as 45s, 7m, 3h or 12d.
func Age(now time.Time, t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	switch age := now.Sub(t.AsTime()); {
	case age < 0:
		return "0s"
	case age < 2*time.Minute:
		return fmt.Sprintf("%ds", int(age.Seconds()))
	case age < 2*time.Hour:
		return fmt.Sprintf("%dm", int(age.Minutes()))
	case age < 48*time.Hour:
		return fmt.Sprintf("%dh", int(age.Hours()))
	default:
		return fmt.Sprintf("%dd", int(age.Hours()/24))
	}
}

// Duration formats a duration without trailing zero units, such as 10m or 24h.
func Duration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

const TimeLayout = "2006-01-02 15:04:05"

// Time formats a timestamp in local time.
func Time(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return t.AsTime().Local().Format(TimeLayout)
}
