//go:build !linux

package main

func maybeHelper() {}
