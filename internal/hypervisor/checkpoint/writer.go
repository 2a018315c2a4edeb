package checkpoint

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"sync"

	"github.com/klauspost/compress/zstd"
)

const (
	// maxQueuedFrames bounds the number of frames waiting to be written. The queue absorbs bursts
	// of output, so that a running guest does not stall during a checkpoint. The guest cannot
	// modify a memory page until the Writer has accepted that page's old content.
	maxQueuedFrames = 64
	// compressors is the number of frames compressed concurrently.
	compressors = 2
)

// Writer encodes a stream. Write blocks on the destination only when the queue is full. It is not
// safe for concurrent use.
type Writer struct {
	w       io.Writer
	encoder *zstd.Encoder
	raw     []byte
	queue   chan *frame
	slots   chan struct{}
	wg      sync.WaitGroup
	closing sync.Once

	mu         sync.Mutex
	err        error
	totals     Totals
	headerHash hash.Hash
}

// frame is a frame that is being compressed or waiting to be written.
type frame struct {
	raw, content []byte
	done         chan struct{}
}

var errClosed = errors.New("memory stream writer is closed")

// NewWriter writes the stream header for checkpoint id to w and returns a Writer.
func NewWriter(w io.Writer, id string) (*Writer, error) {
	header, err := marshalHeader(id)
	if err != nil {
		return nil, err
	}
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithEncoderConcurrency(compressors), zstd.WithEncoderCRC(false))
	if err != nil {
		return nil, fmt.Errorf("create memory compressor: %w", err)
	}
	if _, err := w.Write(header); err != nil {
		return nil, fmt.Errorf("write memory stream header: %w", err)
	}
	s := &Writer{
		w: w, encoder: encoder, raw: make([]byte, 0, frameSize), headerHash: sha256.New(),
		queue: make(chan *frame, maxQueuedFrames), slots: make(chan struct{}, compressors),
	}
	s.wg.Go(s.drain)
	return s, nil
}

// Write implements io.Writer.
func (s *Writer) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		part := min(len(p), frameSize-len(s.raw))
		s.raw, p = append(s.raw, p[:part]...), p[part:]
		if len(s.raw) == frameSize {
			if err := s.send(); err != nil {
				return n - len(p), err
			}
		}
	}
	return n, nil
}

// send starts compressing the buffered data and queues it as a frame.
func (s *Writer) send() error {
	if err := s.failure(); err != nil || len(s.raw) == 0 {
		return err
	}
	f := &frame{raw: s.raw, done: make(chan struct{})}
	s.raw = make([]byte, 0, frameSize)
	s.slots <- struct{}{}
	s.wg.Go(func() {
		defer close(f.done)
		defer func() { <-s.slots }()
		f.content = s.encoder.EncodeAll(f.raw, make([]byte, 0, len(f.raw)/2))
		if len(f.content) >= len(f.raw) {
			f.content = f.raw
		}
	})
	s.queue <- f
	return nil
}

// drain writes the queued frames in order.
func (s *Writer) drain() {
	for f := range s.queue {
		<-f.done
		if s.failure() != nil {
			continue
		}
		head := marshalFrameHeader(s.totals.Frames, len(f.raw), f.content)
		_, err := s.w.Write(head)
		if err == nil {
			_, err = s.w.Write(f.content)
		}
		s.mu.Lock()
		if err != nil {
			s.err = fmt.Errorf("write memory stream frame %d: %w", s.totals.Frames, err)
		}
		s.headerHash.Write(head)
		s.totals.Frames++
		s.totals.Raw += uint64(len(f.raw))
		s.totals.Stored += uint64(len(f.content))
		s.mu.Unlock()
	}
}

func (s *Writer) failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Finish writes any buffered data and the trailer.
func (s *Writer) Finish() (Totals, error) {
	err := s.send()
	s.stop()
	if err = errors.Join(err, s.failure()); err != nil {
		return Totals{}, err
	}
	s.err = errClosed
	if _, err := s.w.Write(marshalTrailer(s.totals, [32]byte(s.headerHash.Sum(nil)))); err != nil {
		return Totals{}, fmt.Errorf("write memory stream trailer: %w", err)
	}
	return s.totals, nil
}

// Close aborts the stream unless Finish has completed it.
func (s *Writer) Close() {
	s.mu.Lock()
	if s.err == nil {
		s.err = errClosed
	}
	s.mu.Unlock()
	s.stop()
}

// stop closes the queue and waits for the background goroutines to exit.
func (s *Writer) stop() {
	s.closing.Do(func() {
		close(s.queue)
		s.wg.Wait()
		_ = s.encoder.Close()
	})
}
