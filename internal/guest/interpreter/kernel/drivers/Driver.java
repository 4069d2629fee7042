// The Java driver; driver.go describes the protocol. Cells run in this JVM, through JShell. Variables become system properties.
import java.io.*;
import java.nio.file.*;
import java.util.Locale;
import java.util.stream.Collectors;
import jdk.jshell.*;

public class Driver {
    static final JShell shell = JShell.builder().executionEngine("local").build();
    static PrintStream events;
    static volatile boolean interrupted;

    public static void main(String[] args) throws IOException {
        events = new PrintStream(new FileOutputStream("/dev/fd/4"), true, "UTF-8");
        var requests = new FileInputStream("/dev/fd/3");
        sun.misc.Signal.handle(new sun.misc.Signal("INT"), signal -> {
            interrupted = true;
            shell.stop();
        });
        System.getenv().forEach(System::setProperty);
        for (String name : new String[] {"io", "math", "nio.file", "util", "util.function", "util.stream"}) {
            shell.eval("import java." + name + ".*;");
        }
        while (true) {
            System.out.flush();
            events.println("{\"type\":\"finished\"}");
            if (requests.read() < 0) System.exit(0);
            interrupted = false;
            for (String entry : Files.readString(Path.of(args[0], "env")).split("\0")) {
                String[] pair = entry.split("=", 2);
                if (pair.length == 2) System.setProperty(pair[0], pair[1]);
                else if (!entry.isEmpty()) System.clearProperty(entry);
                if (pair[0].equals("E2B_SANDBOX_ID")) reseed();
            }
            run(Files.readString(Path.of(args[0], "cell")));
        }
    }

    static void reseed() throws IOException {
        try (var source = new DataInputStream(new FileInputStream("/dev/urandom"))) {
            var field = Class.forName("java.lang.Math$RandomNumberGeneratorHolder").getDeclaredField("randomNumberGenerator");
            field.setAccessible(true);
            ((java.util.Random) field.get(null)).setSeed(source.readLong());
        } catch (ReflectiveOperationException error) {
            System.err.println("Math.random was not reseeded: " + error);
        }
    }

    static void run(String code) {
        String value = null;
        while (!code.isBlank() && !interrupted) {
            var next = shell.sourceCodeAnalysis().analyzeCompletion(code);
            if (next.completeness() == SourceCodeAnalysis.Completeness.EMPTY) break;
            boolean complete = next.source() != null;
            for (SnippetEvent event : shell.eval(complete ? next.source() : code)) {
                if (event.causeSnippet() != null) continue;
                if (reportFailure(event)) return;
                var snippet = event.snippet();
                boolean expression = snippet.kind() == Snippet.Kind.EXPRESSION || snippet.subKind() == Snippet.SubKind.TEMP_VAR_EXPRESSION_SUBKIND;
                value = expression ? event.value() : null;
            }
            code = complete ? next.remaining() : "";
        }
        if (value != null) events.println("{\"type\":\"execute_result\",\"data\":{\"text/plain\":" + quote(value) + "}}");
    }

    static boolean reportFailure(SnippetEvent event) {
        String name, message;
        var trace = new StringWriter();
        if (event.exception() != null) {
            name = event.exception() instanceof EvalException thrown ? thrown.getExceptionClassName() : "UnresolvedReference";
            message = String.valueOf(event.exception().getMessage());
            event.exception().printStackTrace(new PrintWriter(trace));
        } else if (event.status() == Snippet.Status.REJECTED) {
            name = "CompilationError";
            message = shell.diagnostics(event.snippet()).map(d -> d.getMessage(Locale.ROOT)).collect(Collectors.joining("\n"));
            trace.write(event.snippet().source());
        } else {
            return false;
        }
        events.println("{\"type\":\"error\",\"ename\":" + quote(name) + ",\"evalue\":" + quote(message) + ",\"traceback\":[" + quote(trace.toString()) + "]}");
        return true;
    }

    static String quote(String text) {
        var out = new StringBuilder("\"");
        for (char c : text.toCharArray()) {
            if (c < ' ' || c == '"' || c == '\\') out.append(String.format("\\u%04x", (int) c));
            else out.append(c);
        }
        return out.append('"').toString();
    }
}
