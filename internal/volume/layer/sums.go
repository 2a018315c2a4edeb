package layer

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"path"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

const sumsName = "sums"

// These constants define the layout of a region's record in the checksum file. The file never needs
// to be synced, because a torn or lost record is simply treated as absent.
const (
	sumSize                          = 32
	offSumStamp, offSumOf, offSumLen = 0, 8, 24
	offSumCheck                      = 28
)

// sumRecord is the checksum of a region's content at a given stamp.
type sumRecord struct {
	stamp  uint64
	sum    [16]byte
	length uint32 // content length; the last region may grow
}

func (s sumRecord) marshal(region int) []byte {
	b := make([]byte, sumSize)
	binary.LittleEndian.PutUint64(b[offSumStamp:], s.stamp)
	copy(b[offSumOf:], s.sum[:])
	binary.LittleEndian.PutUint32(b[offSumLen:], s.length)
	binary.LittleEndian.PutUint32(b[offSumCheck:], recordCRC(b, region))
	return b
}

// parseSum decodes a record. ok is false if it is not a valid record for the region.
func parseSum(b []byte, region int) (s sumRecord, ok bool) {
	if len(b) != sumSize || binary.LittleEndian.Uint32(b[offSumCheck:]) != recordCRC(b, region) {
		return s, false
	}
	s.stamp = binary.LittleEndian.Uint64(b[offSumStamp:])
	copy(s.sum[:], b[offSumOf:])
	s.length = binary.LittleEndian.Uint32(b[offSumLen:])
	return s, s.length > 0
}

func recordCRC(b []byte, region int) uint32 {
	place := binary.LittleEndian.AppendUint64([]byte(sumsName), uint64(region))
	return crc32.Update(crc32.Checksum(place, castagnoli), castagnoli, b[:offSumCheck])
}

// Sum returns a region's checksum, and whether it matches the checksum recorded earlier. If no
// valid checksum is recorded yet, Sum records the new one, provided that the region was last
// written before the given generation.
func (f *Files) Sum(region int, generation uint64) (wire.Sum, error) {
	g := f.geometry()
	off := int64(region) * g.region
	actual, err := f.computeSum(f, off, min(g.region, g.size-off))
	if err != nil {
		return wire.Sum{}, err
	}
	actual.stamp = f.stampOf(f.chain.Load(), region)
	out, err := f.compareSum(region, actual)
	recorded := out.State == wire.SumSame
	if err == nil && out.State == wire.SumNew && actual.stamp < generation && actual.stamp != Unknown {
		recorded, err = true, f.recordSum(region, actual)
	}
	if err == nil && recorded {
		err = f.inheritSum(region, actual)
	}
	return out, err
}

// compareSum compares a region's checksum with the recorded one, unless the region has changed
// since it was recorded.
func (f *Files) compareSum(region int, actual sumRecord) (wire.Sum, error) {
	out := wire.Sum{State: wire.SumNew, Sum: actual.sum}
	stored, ok, err := f.volumeRecord(region)
	if ok && (stored.stamp == actual.stamp || f.hooks.StaleSums) && stored.length == actual.length {
		out.State = sumState(stored, actual)
	}
	return out, err
}

// volumeRecord returns the checksum record of a volume region.
func (f *Files) volumeRecord(region int) (s sumRecord, ok bool, err error) {
	file, err := f.sumsFile()
	if err != nil {
		return s, false, err
	}
	s, ok = readSum(file, region)
	return s, ok, nil
}

// readSum reads a region's record. ok is false if there is none.
func readSum(file File, region int) (s sumRecord, ok bool) {
	b := make([]byte, sumSize)
	// A short read means that there is no record.
	n, _ := file.ReadAt(b, int64(region)*sumSize)
	return parseSum(b[:n], region)
}

func writeSum(file File, region int, s sumRecord) error {
	_, err := file.WriteAt(s.marshal(region), int64(region)*sumSize)
	return err
}

func (f *Files) recordSum(region int, actual sumRecord) error {
	file, err := f.sumsFile()
	if err == nil {
		err = writeSum(file, region, actual)
	}
	if err != nil && !IsFull(err) {
		return fmt.Errorf("replica %s: save checksum: %w", f.dir, err)
	}
	return nil
}

// content is the data that is checksummed: the volume's or a snapshot's.
type content interface {
	ReadAt(p []byte, off int64) error
	Extents(off, n int64, found func(n int64, hole bool) bool) error
}

// computeSum returns the checksum record of a range, without the stamp. A range that is entirely a
// hole is not read.
func (f *Files) computeSum(c content, off, n int64) (sumRecord, error) {
	hole := true
	err := c.Extents(off, n, func(_ int64, h bool) bool {
		hole = h
		return hole
	})
	if err != nil {
		return sumRecord{}, err
	}
	if hole {
		return sumOf(f.zeroSum(n), n), nil
	}
	p := make([]byte, n)
	if err := c.ReadAt(p, off); err != nil {
		return sumRecord{}, err
	}
	return sumOf(sha256.Sum256(p), n), nil
}

func sumOf(sum [sha256.Size]byte, n int64) sumRecord {
	s := sumRecord{length: uint32(n)}
	copy(s.sum[:], sum[:])
	return s
}

// stampOf returns a region's effective stamp.
func (f *Files) stampOf(c *chain, region int) uint64 {
	return max(c.stamps[region].Load(), f.sb.Load().Generation)
}

// zeroSum returns the checksum of n zero bytes.
func (f *Files) zeroSum(n int64) [sha256.Size]byte {
	f.summing.Lock()
	defer f.summing.Unlock()
	if f.zeros != n {
		f.zeros, f.zerosSum = n, sha256.Sum256(make([]byte, n))
	}
	return f.zerosSum
}

// Verify reports whether p is consistent with the region's checksum record. It returns true if
// there is no valid record.
func (f *Files) Verify(region int, p []byte) (bool, error) {
	actual := sumOf(sha256.Sum256(p), int64(len(p)))
	actual.stamp = f.stampOf(f.chain.Load(), region)
	s, err := f.compareSum(region, actual)
	return s.State != wire.SumDiffers, err
}

// sumsFile returns the checksum file, creating it on first use.
func (f *Files) sumsFile() (File, error) {
	f.summing.Lock()
	defer f.summing.Unlock()
	if f.sums != nil {
		return f.sums, nil
	}
	file, err := openSums(f.fs, path.Join(f.dir, sumsName), true, f.geometry().regions())
	if err != nil {
		return nil, fmt.Errorf("replica %s: %w", f.dir, err)
	}
	f.sums = file
	return file, nil
}

// openSums opens a checksum file and extends it to hold the given number of regions.
func openSums(fs FS, name string, create bool, regions int) (File, error) {
	file, err := fs.Open(name, create)
	if err != nil {
		return nil, err
	}
	size := int64(regions) * sumSize
	if actual, err := file.Size(); err != nil || actual < size {
		if err = errors.Join(err, file.Truncate(size)); err != nil {
			return nil, errors.Join(err, file.Close())
		}
	}
	return file, nil
}

// closeSums closes the checksum file. It is reopened on next use.
func (f *Files) closeSums() error {
	f.summing.Lock()
	defer f.summing.Unlock()
	file := f.sums
	f.sums = nil
	if file == nil {
		return nil
	}
	return file.Close()
}
