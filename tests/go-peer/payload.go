package main

import "sync/atomic"

// This file has the payloads of the benchmarks, with the same bytes as bench/fleet/src/payload.rs.

// randomBytes returns incompressible bytes, which differ for each seed.
func randomBytes(length int, seed uint64) []byte {
	data := make([]byte, length)
	for i := range data {
		seed = seed*6364136223846793005 + 1442695040888963407
		data[i] = byte(seed >> 56)
	}
	return data
}

// corpus is random data that is generated up front, so that a timed loop gets its payloads for
// free.
type corpus struct {
	data     []byte
	position atomic.Int64
}

func newCorpus(maxLength int) *corpus {
	return &corpus{data: randomBytes(8<<20+2*maxLength, 0)}
}

// payload returns the next payload, which differs from the previous ones.
func (c *corpus) payload(length int) []byte {
	step := int64(length + 1)
	start := (c.position.Add(step) - step) % int64(len(c.data)-length)
	return c.data[start:][:length]
}
