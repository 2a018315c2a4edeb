package wire

import "fmt"

// These are the states of a Sum.
const (
	// SumNew means that the data has no checksums yet.
	SumNew = iota + 1
	// SumSame means that the data matches its checksums.
	SumSame
	// SumDiffers means that some of the data is damaged.
	SumDiffers
)

// SumSize is the encoded size of a Sum in bytes.
const SumSize = 17

// Sum is the checksum of one region of Grain bytes. The checksum is the first 16 bytes of the
// region's SHA-256 hash.
type Sum struct {
	State uint8
	Sum   [16]byte
}

// SumBytes returns the size of the Sums response for a range of n bytes.
func SumBytes(n int64) int64 {
	sums := n / Grain
	if n%Grain != 0 {
		sums++
	}
	return sums * SumSize
}

// AppendSums appends the encoding of sums to b.
func AppendSums(b []byte, sums []Sum) []byte {
	for _, s := range sums {
		b = append(append(b, s.State), s.Sum[:]...)
	}
	return b
}

// ParseSums decodes the payload of a Sums response.
func ParseSums(b []byte) ([]Sum, error) {
	if len(b)%SumSize != 0 {
		return nil, fmt.Errorf("invalid checksum payload size %d: %w", len(b), ErrFrame)
	}
	sums := make([]Sum, len(b)/SumSize)
	for i := range sums {
		one := b[i*SumSize:]
		if one[0] < SumNew || one[0] > SumDiffers {
			return nil, fmt.Errorf("invalid checksum state %d: %w", one[0], ErrFrame)
		}
		sums[i].State = one[0]
		copy(sums[i].Sum[:], one[1:SumSize])
	}
	return sums, nil
}
