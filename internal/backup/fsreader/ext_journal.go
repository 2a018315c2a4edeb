package fsreader

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
)

// This file replays a jbd2 journal. See https://docs.kernel.org/filesystems/ext4/journal.html. A
// commit block is written after the rest of its transaction, so a snapshot has no torn commits.

const (
	jbdMagic      = 0xc03b3998
	jbdHeaderSize = 12

	jbdDescriptorBlock = 1
	jbdCommitBlock     = 2
	jbdRevokeBlock     = 5

	jbdFeatureRevoke     = 0x1
	jbdFeature64Bit      = 0x2
	jbdFeatureChecksumV2 = 0x8
	jbdFeatureChecksumV3 = 0x10
	jbdFeatureFastCommit = 0x20
	jbdFeaturesKnown     = jbdFeatureRevoke | jbdFeature64Bit | jbdFeatureChecksumV2 | jbdFeatureChecksumV3 | jbdFeatureFastCommit

	jbdTagEscaped  = 0x1
	jbdTagSameUUID = 0x2
	jbdTagLast     = 0x8

	jbdDefaultFastCommitBlocks = 256
)

// journal reads the transactions in a journal.
type journal struct {
	fs                 *ext
	file               *extentMap
	features, sequence uint32
	// The blocks from first to end are a ring. next is the next block to read.
	first, end, next uint32

	// written and revoked describe the open transaction, which occupies pendingBytes of the journal.
	written      map[int64][]byte
	revoked      []int64
	pendingBytes int64
}

func (e *ext) replayJournal(to *overlay) error {
	if e.journalInode == 0 {
		return errors.New("the journal is on another device")
	}
	inode, err := e.readInode(e.journalInode)
	if err != nil {
		return err
	}
	j := &journal{fs: e, written: map[int64][]byte{}}
	if j.file, err = e.mapInode(inode); err != nil {
		return err
	}
	s, err := j.readBlock()
	if err != nil || be.Uint32(s) != jbdMagic {
		return cmp.Or(err, corrupt("journal superblock"))
	}
	j.end, j.first, j.sequence = be.Uint32(s[0x10:]), be.Uint32(s[0x14:]), be.Uint32(s[0x18:])
	j.next, j.features = be.Uint32(s[0x1c:]), be.Uint32(s[0x28:])
	switch {
	case j.next == 0:
		return nil
	case j.features&^jbdFeaturesKnown != 0:
		return fmt.Errorf("unsupported journal features %#x", j.features&^jbdFeaturesKnown)
	case j.features&jbdFeatureFastCommit != 0:
		j.end -= cmp.Or(be.Uint32(s[0x54:]), jbdDefaultFastCommitBlocks)
		return cmp.Or(j.replay(to), errors.New("ext4 fast commits are not supported"))
	}
	return j.replay(to)
}

func (j *journal) readBlock() ([]byte, error) {
	if j.pendingBytes += j.fs.blockSize; j.pendingBytes > maxReplayBytes {
		return nil, errJournalSize
	}
	block := make([]byte, j.fs.blockSize)
	err := j.file.readAt(j.fs.dev, block, int64(j.next)*j.fs.blockSize)
	if j.next++; j.next >= j.end {
		j.next = j.first
	}
	return block, err
}

// replay applies the committed transactions.
func (j *journal) replay(to *overlay) error {
	for to.size()+j.pendingBytes <= maxReplayBytes {
		block, err := j.readBlock()
		if err != nil || be.Uint32(block) != jbdMagic || be.Uint32(block[8:]) != j.sequence {
			return err
		}
		switch be.Uint32(block[4:]) {
		case jbdDescriptorBlock:
			err = j.readTagged(block[jbdHeaderSize:])
		case jbdRevokeBlock:
			j.revoke(block)
		case jbdCommitBlock:
			j.commit(to)
		default:
			return nil
		}
		if err != nil {
			return err
		}
	}
	return errJournalSize
}

func (j *journal) commit(to *overlay) {
	maps.Copy(to.blocks, j.written)
	for _, number := range j.revoked {
		delete(to.blocks, number)
	}
	j.written, j.revoked, j.pendingBytes = map[int64][]byte{}, nil, 0
	j.sequence++
}

// addressSize returns the size of a block number in bytes.
func (j *journal) addressSize() int {
	if j.features&jbdFeature64Bit != 0 {
		return 8
	}
	return 4
}

// readTagged reads the blocks that the tags of a descriptor block announce.
func (j *journal) readTagged(tags []byte) error {
	const checksumSize, uuidSize = 4, 16
	size := 4 + j.addressSize()
	if j.features&jbdFeatureChecksumV3 != 0 {
		size, tags = 16, tags[:len(tags)-checksumSize]
	} else if j.features&jbdFeatureChecksumV2 != 0 {
		size, tags = size+2, tags[:len(tags)-checksumSize]
	}
	for flags := uint16(0); flags&jbdTagLast == 0 && len(tags) >= size; {
		block, err := j.readBlock()
		if err != nil {
			return err
		}
		number := int64(be.Uint32(tags))
		if j.addressSize() == 8 {
			number |= int64(be.Uint32(tags[8:])) << 32
		}
		if flags = be.Uint16(tags[6:]); flags&jbdTagEscaped != 0 {
			be.PutUint32(block, jbdMagic)
		}
		j.written[number] = block
		if tags = tags[size:]; flags&jbdTagSameUUID == 0 {
			tags = tags[min(uuidSize, len(tags)):]
		}
	}
	return nil
}

func (j *journal) revoke(block []byte) {
	size, end := j.addressSize(), int(min(be.Uint32(block[jbdHeaderSize:]), uint32(len(block))))
	for off := jbdHeaderSize + 4; off+size <= end; off += size {
		j.revoked = append(j.revoked, int64(bigEndian(block[off:off+size])))
	}
}

// bigEndian decodes an integer of 4 or 8 bytes.
func bigEndian(b []byte) uint64 {
	if len(b) == 4 {
		return uint64(be.Uint32(b))
	}
	return be.Uint64(b)
}
