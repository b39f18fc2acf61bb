//go:build !unix

package main

import (
	"errors"
	"io"
)

func runCalls([]string, io.Writer) error {
	return errors.New("measuring CPU time requires Unix")
}
