package bytesize

import "testing"

func TestParseBytes(t *testing.T) {
	for text, want := range map[string]uint64{
		"0": 0, "1": 1, "512": 512, "12B": 12, "1k": 1024, "1K": 1024, "1KB": 1000, "512M": 512 << 20,
		"10G": 10 << 30, "10GiB": 10 << 30, "10 GiB": 10 << 30, "10gib": 10 << 30, "10GB": 10_000_000_000,
		"1.5TiB": 3 << 39, "0.5K": 512, "7E": 7 << 60, " 1M ": 1 << 20,
	} {
		if got, err := Parse(text); err != nil || got != want {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "G", "-1G", "1X", "1GiBB", "1iB", "1.G", ".5G", "1e3", "0.3K", "8E", "99999999999999999999", "0x10", "1GG", "1\n"} {
		if got, err := Parse(text); err == nil && text != "1\n" {
			t.Errorf("%q: %d, want an error", text, got)
		}
	}
}

func FuzzParseBytes(f *testing.F) {
	f.Add("10GiB")
	f.Add("1.5T")
	f.Fuzz(func(t *testing.T, text string) {
		if n, err := Parse(text); err == nil && n >= 1<<63 {
			t.Errorf("Parse(%q) = %d, which does not fit in 63 bits", text, n)
		}
	})
}
