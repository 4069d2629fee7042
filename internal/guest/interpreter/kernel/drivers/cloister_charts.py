"""Describes a matplotlib figure in the chart format of the E2B SDKs."""
import re

from matplotlib import dates
from matplotlib.collections import PathCollection
from matplotlib.colors import to_rgb
from matplotlib.container import BarContainer, ErrorbarContainer
from matplotlib.patches import PathPatch, Rectangle, Wedge


def describe(figure):
    charts = [describe_axes(axes) for axes in figure.axes if axes.get_label() != "<colorbar>"]
    title = figure._suptitle and figure._suptitle.get_text()
    if len(charts) == 1:
        return {**charts[0], "title": charts[0]["title"] or title}
    return {"type": "superchart", "title": title, "elements": charts} if charts else None


def describe_axes(axes):
    chart = {"type": "unknown", "title": axes.get_title() or None, "elements": []}
    if axes.name == "3d":  # Its artists have projected coordinates.
        return chart
    for kind, find in (("pie", wedges), ("bar", bars), ("box_and_whisker", boxes), ("scatter", dots), ("line", lines)):
        elements = list(find(axes))
        if elements:
            chart.update(type=kind, elements=elements)
            break
    if chart["type"] in ("unknown", "pie"):
        return chart
    order = (axes.xaxis, axes.yaxis)
    if chart["type"] == "bar" and bar_groups(axes)[0].orientation == "horizontal":
        order = order[::-1]  # x describes the labels, and y the values
    for name, axis in zip("xy", order):
        label = axis.get_label_text()
        unit = re.search(r"\(([^)]+)\)|\[([^\]]+)\]", label)
        chart[f"{name}_label"], chart[f"{name}_unit"] = label or None, unit and (unit[1] or unit[2])
        if chart["type"] in ("line", "scatter"):
            chart[f"{name}_ticks"] = values(axis, axis.get_majorticklocs())
            chart[f"{name}_tick_labels"] = list(ticks(axis).values())
            chart[f"{name}_scale"] = scale(axis)
    return chart


def scale(axis):
    converter = type(axis.get_converter() if hasattr(axis, "get_converter") else axis.converter).__name__
    if "Date" in converter or "Period" in converter:
        return "datetime"
    return "categorical" if "Category" in converter else axis.get_scale()


def values(axis, positions):
    if scale(axis) != "datetime":
        return positions.tolist() if hasattr(positions, "tolist") else list(positions)
    if getattr(axis, "freq", None):  # pandas counts periods instead of days, in local time
        from pandas import Period

        return [Period(ordinal=int(at), freq=axis.freq).to_timestamp() for at in positions]
    return [dates.num2date(at) if at == at else None for at in positions]


def ticks(axis):
    positions = axis.get_majorticklocs()
    return dict(zip(positions, axis.get_major_formatter().format_ticks(positions)))


def labeler(axis):
    """Returns a function that names a position: by its category if the axis has any, and otherwise by its value."""
    names = ticks(axis)
    if names and type(axis.get_major_locator()).__name__ in ("StrCategoryLocator", "FixedLocator"):
        return lambda at: names[min(names, key=lambda tick: abs(tick - at))]
    if scale(axis) == "datetime":
        return lambda at: values(axis, [at])[0]
    return lambda at: f"{at:.12g}"


def name_of(artist, default):
    label = artist.get_label()
    return label if label and not label.startswith("_") else default


def points(axes, pairs):
    def column(axis, positions):
        if scale(axis) == "categorical":
            return axis.get_major_formatter().format_ticks(positions)
        return values(axis, positions)

    return list(zip(column(axes.xaxis, pairs[:, 0]), column(axes.yaxis, pairs[:, 1])))


def hues(artists, is_empty, color):
    """Returns labels by color. seaborn draws unnamed data, and adds an empty artist to the legend for each hue."""
    return {to_rgb(color(artist)): artist.get_label() for artist in artists if is_empty(artist) and name_of(artist, None)}


def lines(axes):
    labels = hues(axes.lines, lambda line: not len(line.get_xydata()), lambda line: line.get_color())
    caps = {cap for group in axes.containers if isinstance(group, ErrorbarContainer) for cap in group.lines[1]}
    drawn = [line for line in axes.lines if line not in caps and len(line.get_xydata()) and line.get_transform() == axes.transData]
    for i, line in enumerate(drawn):
        yield {"label": name_of(line, labels.get(to_rgb(line.get_color()), f"Line {i}")), "points": points(axes, line.get_xydata())}


def dots(axes):
    groups = [group for group in axes.collections if isinstance(group, PathCollection)]
    labels = hues(groups, lambda group: not len(group.get_offsets()) and len(group.get_facecolor()), lambda group: group.get_facecolor()[0])
    labels = labels or hues(axes.lines, lambda line: not len(line.get_xydata()), lambda line: line.get_markerfacecolor())  # seaborn 0.13
    for i, group in enumerate(group for group in groups if len(group.get_offsets())):
        pairs = group.get_offsets()
        names = [labels.get(to_rgb(color)) for color in group.get_facecolor()] if labels else []
        if len(names) != len(pairs) or None in names:
            yield {"label": name_of(group, f"Group {i}"), "points": points(axes, pairs)}
            continue
        for label in dict.fromkeys(names):
            yield {"label": label, "points": points(axes, pairs[[name == label for name in names]])}


def wedges(axes):
    for patch in axes.patches:
        if isinstance(patch, Wedge):
            yield {"label": patch.get_label(), "angle": round(float(abs(patch.theta2 - patch.theta1)), 4), "radius": patch.r}


def bar_groups(axes):
    return [group for group in axes.containers if isinstance(group, BarContainer)]


def bars(axes):
    labels = hues(axes.patches, lambda patch: isinstance(patch, Rectangle) and not patch.get_width(), lambda patch: patch.get_facecolor())
    for i, group in enumerate(bar_groups(axes)):
        across = int(group.orientation == "horizontal")
        label = labeler((axes.xaxis, axes.yaxis)[across])
        for bar in group:
            size = (bar.get_width(), bar.get_height())
            name = name_of(group, labels.get(to_rgb(bar.get_facecolor()), f"Group {i}"))
            yield {"label": label(bar.get_xy()[across] + size[across] / 2), "group": name, "value": size[1 - across]}


def is_mean(marker):
    return round(marker.get_zorder() % 1, 6) == 0.1  # matplotlib draws it that far above its box


def boxes(axes):
    """Recognizes boxes by their shape, because matplotlib does not retain their statistics."""
    strokes = [line.get_xydata() for line in axes.lines if line.get_linestyle() != "None"]
    outlines = strokes + [patch.get_path().vertices for patch in axes.patches if isinstance(patch, PathPatch)]
    segments = [stroke for stroke in strokes if len(stroke) == 2]
    for outline in outlines:
        if len(outline) not in (5, 6, 11, 12) or (outline[0] != outline[-1]).any():  # a notch adds six corners
            continue
        across = int(outline[0, 0] == outline[1, 0])
        center, along = outline[:2, across].mean(), 1 - across

        def centered(shapes):
            return [shape for shape in shapes if len(shape) and abs(shape[:, across].mean() - center) < 1e-9]

        stems = [s[:, along] for s in centered(segments) if s[0, across] == s[1, across]]  # from a quartile outward
        crossbars = [s[0, along] for s in centered(segments) if s[0, across] != s[1, across]]  # the caps, if any, and then the median
        if len(stems) != 2 or not crossbars:
            continue
        quartiles, whiskers = zip(*stems)
        markers = centered(line.get_xydata() for line in axes.lines if line.get_linestyle() == "None" and not is_mean(line))
        yield {
            "label": labeler((axes.xaxis, axes.yaxis)[across])(center),
            "min": min(whiskers),
            "first_quartile": min(quartiles),
            "median": crossbars[2 if len(crossbars) > 2 else 0],
            "third_quartile": max(quartiles),
            "max": max(whiskers),
            "outliers": [at for shape in markers for at in shape[:, along] if not min(whiskers) <= at <= max(whiskers)],
        }
