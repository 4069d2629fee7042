import { createContext, isValidElement, type ReactNode, useContext } from 'react'
import ReactMarkdown from 'react-markdown'
import gfm from 'remark-gfm'
import { Copy } from '../../parts/copy'
import { t } from '../../text'

const WorkshopID = createContext<string | undefined>(undefined)

/** Renders GitHub Flavored Markdown, including tables and autolinks. HTML is shown as text. */
export default function Markdown({ text, workshop }: { text: string; workshop?: string }) {
  return (
    <WorkshopID.Provider value={workshop}>
      <ReactMarkdown remarkPlugins={[gfm]} components={{ a: Elsewhere, pre: CodeBlock, img: Picture }}>
        {text}
      </ReactMarkdown>
    </WorkshopID.Provider>
  )
}

/** Shows an image that was handed out. The console loads nothing from other servers, so an image with a URL becomes a link. */
function Picture({ src = '', alt }: { src?: string; alt?: string }) {
  const workshop = useContext(WorkshopID)
  if (!src || src.includes('//')) return <Elsewhere href={src}>{alt || src}</Elsewhere>
  if (!workshop) return <span className="soft">{t.workshops.imagePlaceholder(src)}</span>
  const path = src.replace(/[&+#;]/g, encodeURIComponent) // Markdown has encoded the other characters
  return <img src={`/v1/workshops/${workshop}/place/handout?path=${path}`} alt={alt} />
}

/** Opens a link in a new tab, so that the environment stays open. A link without a URL becomes plain text. */
function Elsewhere({ href, children }: { href?: string; children?: ReactNode }) {
  if (!href) return <span>{children}</span>
  return (
    <a href={href} target="_blank" rel="noreferrer">
      {children}
    </a>
  )
}

/** A code block with a copy button. The copy has no final newline, which would run it when pasted. */
function CodeBlock({ children }: { children?: ReactNode }) {
  const text = isValidElement<{ children?: string }>(children) ? (children.props.children ?? '') : ''
  return (
    <div className="code-block">
      <pre>{children}</pre>
      <Copy text={text.trimEnd()} what={t.workshop.code} />
    </div>
  )
}
