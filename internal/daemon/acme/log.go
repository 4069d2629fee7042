package acme

import (
	"context"
	"log/slog"
	"strings"

	"go.uber.org/zap"         //nolint:depguard // certmagic logs with it
	"go.uber.org/zap/zapcore" //nolint:depguard // likewise
)

// newLogger passes certmagic's errors to log.
func newLogger(ctx context.Context, log *slog.Logger) *zap.Logger {
	lines := lineWriter(func(line string) {
		if ctx.Err() == nil {
			log.ErrorContext(ctx, "cannot obtain or renew the public certificate", slog.String("err", line))
		}
	})
	return zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "msg", ConsoleSeparator: " "}), zapcore.AddSync(lines), zap.ErrorLevel))
}

type lineWriter func(line string)

func (w lineWriter) Write(p []byte) (int, error) {
	w(strings.TrimSpace(string(p)))
	return len(p), nil
}
